package httpmsg

import (
	"slices"
	"testing"
)

func TestQuotedArgumentContainsNoDirectives(t *testing.T) {
	got := ListElements([]string{`a="x, public, y", b="\", public, ", Private`, `c="unterminated, no-store`})
	if want := []string{"a", "b", "private", "c", "no-store"}; !slices.Equal(got, want) {
		t.Errorf("ListElements = %q, want %q", got, want)
	}
}
