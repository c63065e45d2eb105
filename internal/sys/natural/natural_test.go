package natural

import (
	"cmp"
	"testing"
)

func TestCompareOrdersDigitsAsNumbers(t *testing.T) {
	sorted := []string{"", "ip-10-0-2-9", "ip-10-0-2-11", "ip-10-0-10-1", "n", "n02", "n2", "n2-gateway", "n10", "n99999999999999999999999", "na"}
	for i, a := range sorted {
		for j, b := range sorted {
			if got := Compare(a, b); cmp.Compare(got, 0) != cmp.Compare(i, j) {
				t.Errorf("Compare(%q, %q) = %d", a, b, got)
			}
		}
	}
}
