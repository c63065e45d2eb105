package suggest

import (
	"testing"

	"pgregory.net/rapid"
)

func TestNearestRespectsMaxDistance(t *testing.T) {
	names := []string{"goto", "goon", "cluster-join"}
	for _, tt := range []struct {
		word        string
		maxDistance int
		want        string
	}{
		{"goto", 0, "goto"}, {"gotp", 0, ""}, {"gotp", 1, "goto"}, {"goo", 1, "goto"}, {"clustr-jn", 2, ""}, {"clustr-join", 2, "cluster-join"},
	} {
		if got, found := Nearest(tt.word, names, tt.maxDistance); got != tt.want || found != (tt.want != "") {
			t.Errorf("Nearest(%q, %d) = %q, %v, want %q", tt.word, tt.maxDistance, got, found, tt.want)
		}
	}
}

// editDistance is zero only for equal words, is symmetric, respects its limit, and changes by at most one per edit.
func TestEditDistanceProperties(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		letters := rapid.StringMatching(`[ab-]{0,8}`)
		a, b := letters.Draw(t, "a"), letters.Draw(t, "b")
		d := editDistance(a, b, 100)
		if d != editDistance(b, a, 100) || (d == 0) != (a == b) || editDistance(a, b, 3) != min(d, 3) {
			t.Fatalf("editDistance(%q, %q) = %d, reversed %d, limited %d", a, b, d, editDistance(b, a, 100), editDistance(a, b, 3))
		}
		if e := editDistance(a, b+"x", 100); e < d-1 || e > d+1 {
			t.Fatalf("editDistance(%q, %q) = %d, but %d with one more letter", a, b, d, e)
		}
	})
}
