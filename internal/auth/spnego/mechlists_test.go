package spnego

import (
	"bytes"
	"fmt"
	"testing"
	"time"
)

func TestMechListCache(t *testing.T) {
	var l mechListCache
	now := time.Now()
	l.put("a", []byte("first"), now)
	l.put("a", []byte("second"), now)
	l.put("b", []byte("other"), now)
	l.put("", []byte("of a unix socket"), now)
	l.put("long", bytes.Repeat([]byte("x"), maxMechListBytes+1), now)

	for _, tt := range []struct{ conn, want string }{{"a", "second"}, {"a", ""}, {"", ""}, {"long", ""}, {"c", ""}} {
		if got := string(l.take(tt.conn, now)); got != tt.want {
			t.Errorf("take(%q) = %q, want %q", tt.conn, got, tt.want)
		}
	}

	if got := l.take("b", now.Add(mechListTTL)); got != nil {
		t.Errorf("after a minute entry %q has not expired", got)
	}
	for i := range 2 * maxMechLists {
		l.put(fmt.Sprint(i), []byte("x"), now)
	}

	if len(l.entries) != maxMechLists || l.take(fmt.Sprint(2*maxMechLists-1), now) == nil {
		t.Errorf("cache has %d entries, want %d including the newest", len(l.entries), maxMechLists)
	}
}
