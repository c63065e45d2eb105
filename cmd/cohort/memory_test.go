package main

import "testing"

func TestMemoryIsReleasedOnlyWhileIdle(t *testing.T) {
	const mib = 1 << 20
	var policy releasePolicy
	var total uint64
	for _, step := range []struct {
		name            string
		allocated, live uint64 // since the previous step; without the ballast
		want            bool
	}{
		{"startup", 100 * mib, 4 * mib, false},
		{"idle after startup", mib, 4 * mib, true},
		{"little garbage", mib, 4 * mib, false},
		{"enough garbage", mib, 4 * mib, true},
		{"load", 500 * mib, 200 * mib, false},
		{"light load", 5 * mib, 200 * mib, false},
		{"idle after load", mib, 200 * mib, true},
		{"idle with a large heap", 3 * mib, 200 * mib, false},
	} {
		total += step.allocated
		if got := policy.due(total, step.live+ballastSize); got != step.want {
			t.Errorf("%s: due = %v, want %v", step.name, got, step.want)
		}
	}
}
