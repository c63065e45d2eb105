//go:build integration

package e2e

import (
	"runtime"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/e2e/heartbeat"
)

// samples tell how long a little work took, so that a bound on work can be told from a busy machine.
var samples struct {
	sync.Mutex
	all []sample
}

type sample struct {
	from, to  time.Duration // of the boot clock: it begins where the one before has ended
	wall, cpu time.Duration // of the work
	overslept time.Duration // the most by which a sleep before the work was too long
}

// The sampler runs for the lifetime of the test binary.
func init() { go measureSlowness() }

// measureSlowness works for 10 ms, four times a second, and notes how long it was kept from it. The work is longer than
// the kernel's time slices: a shorter one would be let through at once however many wait. In between it sleeps a little at
// a time, so that it notes too when the machine stands still then.
func measureSlowness() {
	runtime.LockOSThread()
	for from := heartbeat.Now(); ; {
		s := sample{from: from}
		for last := from; last-from < 250*time.Millisecond; {
			time.Sleep(nap)
			now := heartbeat.Now()
			s.overslept = max(s.overslept, now-last-nap)
			last = now
		}
		wall, cpu := heartbeat.Now(), threadTime()
		for threadTime()-cpu < 10*time.Millisecond { //nolint:revive // asking is the work
		}
		s.to, s.cpu = heartbeat.Now(), threadTime()-cpu
		s.wall, from = s.to-wall, s.to
		samples.Lock()
		samples.all = append(samples.all, s)
		samples.Unlock()
	}
}

const nap = 25 * time.Millisecond

// samplesOf are those of a time. It waits for the last one: a test goes on at the end of a stall that is not noted yet.
func samplesOf(from, to time.Duration) (out []sample) {
	for {
		samples.Lock()
		all := samples.all
		samples.Unlock()
		if len(all) > 0 && all[len(all)-1].to >= to {
			return slices.DeleteFunc(slices.Clone(all), func(s sample) bool { return s.to < from || s.from > to })
		}
		time.Sleep(nap)
	}
}

func threadTime() time.Duration {
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &ts) // Linux has it
	return time.Duration(ts.Nano())
}

// stalled is the longest that work of 10 ms took in a time, or that a sleep was too long. Where that is much of what a lease
// leaves for renewals, a lordship may be lost, and nobody is to blame for it.
func stalled(from, to time.Duration) (longest time.Duration) {
	for _, s := range samplesOf(from, to) {
		longest = max(longest, s.wall, s.overslept)
	}
	return longest
}

// stalledLord is the longest stall that may have ended a lordship in a time: it does so when the lease is over.
func stalledLord(from, to time.Duration) time.Duration {
	return stalled(from-lord.Defaults().Lease, to)
}

// slowness is how many times longer work took in a time than it would have on a machine with nothing else to do.
func slowness(from, to time.Duration) float64 {
	var wall, cpu time.Duration
	for _, s := range samplesOf(from, to) {
		wall, cpu = wall+s.wall, cpu+s.cpu
	}
	return max(1, float64(wall)/float64(cpu))
}
