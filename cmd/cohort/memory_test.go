package main

import "testing"

func TestMemoryIsReleasedOnlyWhileIdle(t *testing.T) {
	const mib = 1 << 20
	var policy releasePolicy
	var total uint64
	const held = int(holdAfterLoad/idleCheckInterval) - 1
	for _, step := range []struct {
		name            string
		checks          int
		allocated, live uint64 // since the previous check; without the ballast
		want            bool
	}{
		{"startup", 1, 100 * mib, 4 * mib, false},
		{"idle after startup", 1, mib, 4 * mib, true},
		{"little garbage", 1, mib, 4 * mib, false},
		{"enough garbage", 1, mib, 4 * mib, true},
		{"load", 1, 500 * mib, 200 * mib, false},
		{"pause in the load", held, mib, 200 * mib, false},
		{"light load", 1, 5 * mib, 200 * mib, false},
		{"second pause", held, mib, 200 * mib, false},
		{"idle after load", 1, mib, 200 * mib, true},
		{"idle with a large heap", 1, 3 * mib, 200 * mib, false},
	} {
		for i := range step.checks {
			total += step.allocated
			if got := policy.due(total, step.live+ballastSize); got != step.want {
				t.Errorf("%s, check %d: due = %v, want %v", step.name, i, got, step.want)
			}
		}
	}
}
