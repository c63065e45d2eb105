package cache

import (
	"slices"
	"testing"
)

func TestQuotedArgumentContainsNoDirectives(t *testing.T) {
	got := listElements([]string{`a="x, public, y", b="\", public, ", Private`, `c="unterminated, no-store`})
	if want := []string{"a", "b", "private", "c", "no-store"}; !slices.Equal(got, want) {
		t.Errorf("listElements = %q, want %q", got, want)
	}
}
