// The race detector makes these matches so slow that they time out on a busy machine. `make test` runs them.

//go:build !race

package pcre

import (
	"slices"
	"strings"
	"testing"
)

// Each repetition of a group adds to the stack of the backtracking engine. The longest text is the default size of the headers.
func TestBacktrackingMatchesLongText(t *testing.T) {
	x, err := Compile(`^((?!admin).)*$`)
	if err != nil {
		t.Fatal(err)
	}

	for _, size := range []int{20_000, 64 << 10} {
		text := strings.Repeat("a", size)
		if found, err := x.Match(text, NewScratch()); !found || err != nil {
			t.Errorf("%d bytes: Match = %v, %v; want true", size, found, err)
		}
		if found, err := x.Match(text+"admin", NewScratch()); found || err != nil {
			t.Errorf("%d bytes and admin: Match = %v, %v; want false", size, found, err)
		}

		want := []int{0, size, size - 1, size}
		if at, err := x.FindSubmatchIndex(text, NewScratch()); !slices.Equal(at, want) || err != nil {
			t.Errorf("%d bytes: FindSubmatchIndex = %v, %v; want %v", size, at, err, want)
		}
	}
}
