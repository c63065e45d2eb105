package node

import "testing"

func TestBusiestIntervalCountsOnlyWholeExchanges(t *testing.T) {
	history := []admission{{19, 20, 1}, {0, 1, 1}, {9, 10, 1}, {10, 11, 2}, {11, 30, 1}, {18, 19, 1}}
	if most, start := busiestInterval(history, 10); most != 4 || start != 9 {
		t.Errorf("got a cost of %d from %d, want 4 from 9", most, start)
	}
}
