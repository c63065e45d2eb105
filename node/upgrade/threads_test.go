package upgrade

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"
)

func TestAwaitThreadsRefusesOnlyWithoutProgress(t *testing.T) {
	const threads = 10
	for _, tc := range []struct {
		name    string
		state   func(thread int, elapsed time.Duration) (switches uint64, waiting bool)
		refused bool
	}{
		{"idle", func(int, time.Duration) (uint64, bool) { return 0, false }, false},
		{"always in calls of 4 s", func(_ int, d time.Duration) (uint64, bool) { return uint64(d / (4 * time.Second)), true }, false},
		{"queued for a slow disk", func(i int, d time.Duration) (uint64, bool) { return 0, d < time.Duration(i)*4*time.Second }, false},
		{"one is stuck", func(i int, _ time.Duration) (uint64, bool) { return 0, i == 3 }, true},
		{"one is stuck among busy ones", func(i int, d time.Duration) (uint64, bool) { return uint64(i) * uint64(d), true }, true},
		{"stuck and signaled", func(_ int, d time.Duration) (uint64, bool) { return min(uint64(d/time.Second), 1), true }, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			var ids []string
			for i := range threads {
				ids = append(ids, strconv.Itoa(i))
			}

			start := time.Now()
			read := func(id string) (threadWait, bool) {
				thread, _ := strconv.Atoi(id)
				switches, waiting := tc.state(thread, time.Since(start))
				return threadWait{switches: switches}, waiting
			}

			err := awaitThreads(ids, read, func() error { return nil })
			if (err != nil) != tc.refused {
				t.Errorf("%s: got %v, want refused = %t", tc.name, err, tc.refused)
			}
		})
	}
}
