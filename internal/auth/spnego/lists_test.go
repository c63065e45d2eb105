package spnego

import (
	"bytes"
	"fmt"
	"testing"
	"time"
)

func TestLists(t *testing.T) {
	var l lists
	now := time.Now()
	l.keep("a", []byte("first"), now)
	l.keep("a", []byte("second"), now)
	l.keep("b", []byte("other"), now)
	l.keep("", []byte("of a unix socket"), now)
	l.keep("long", bytes.Repeat([]byte("x"), longestList+1), now)
	for _, tt := range []struct{ conn, want string }{{"a", "second"}, {"a", ""}, {"", ""}, {"long", ""}, {"c", ""}} {
		if got := string(l.take(tt.conn, now)); got != tt.want {
			t.Errorf("take(%q) = %q, want %q", tt.conn, got, tt.want)
		}
	}
	if got := l.take("b", now.Add(keepList)); got != nil {
		t.Errorf("after a minute there is still %q", got)
	}
	for i := range 2 * mostLists {
		l.keep(fmt.Sprint(i), []byte("x"), now)
	}
	if len(l.kept) != mostLists || l.take(fmt.Sprint(2*mostLists-1), now) == nil {
		t.Errorf("%d are kept, want %d with the newest one", len(l.kept), mostLists)
	}
}
