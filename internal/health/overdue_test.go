package health

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/legion"
)

// stickProbes makes the next probe ignore its context. It passes when release is called.
func (f *fixture) stickProbes() (release func()) {
	stuck := make(chan struct{})
	f.with(func() {
		f.stuck = stuck
		f.probes = 0
	})
	return func() {
		f.with(func() { f.stuck = nil })
		close(stuck)
	}
}

func (f *fixture) wantProbes(want int) {
	f.t.Helper()
	f.with(func() {
		if f.probes != want {
			f.t.Errorf("%d probes have started, want %d", f.probes, want)
		}
	})
}

func TestOverdueProbeFailsCheckOfMachine(t *testing.T) {
	checks := []Check{NewLinkCheck("l", "eth0")}
	for _, target := range []string{"cmd:mountpoint", "tcp:127.0.0.1:1", "http://127.0.0.1:1/"} {
		c := defaultCheck("", "l")
		c.Target = target
		checks = append(checks, c)
		c.Required = true
		checks = append(checks, c)
	}

	for _, c := range checks {
		runFixture(t, func(f *fixture) {
			time.Sleep(10 * time.Second)
			release := f.stickProbes()
			time.Sleep(c.Timeout + guardianAllowance + time.Duration(c.Fall+2)*c.Interval)
			r := f.monitor.Legion("l", 1)
			if !r.CheckFailing || (r.Required == legion.Failed) != c.Required || !strings.Contains(r.Reason, errOverdue.Error()) {
				f.t.Errorf("%s, required %t: got %+v, want a failure", c.Target, c.Required, r)
			}

			time.Sleep(time.Minute)
			f.wantProbes(1)

			release()
			time.Sleep(time.Duration(c.Rise+1) * c.Interval)
			if r := f.monitor.Legion("l", 1); r.CheckFailing {
				f.t.Errorf("%s: got %+v after the probe has ended, want a recovery", c.Target, r)
			}
		}, c)
	}
}

func TestOverdueProbeFailsEachRunOfDaemon(t *testing.T) {
	runFixture(t, func(f *fixture) {
		f.want(5*time.Second, Healthy, 0, 0)
		defer f.stickProbes()()
		f.want(15*time.Second, Unhealthy, 0, 1)

		time.Sleep(3 * time.Minute)
		if d := f.monitor.Daemon("d", 1); d.Fault != DaemonCrashLoop {
			f.t.Errorf("got %+v, want a crash loop", d)
		}
		f.wantProbes(1)
	}, defaultCheck("d", ""))
}

func TestLateSuccessOfOverdueProbeIsDiscarded(t *testing.T) {
	c := defaultCheck("", "l")
	c.Rise = 1
	runFixture(t, func(f *fixture) {
		time.Sleep(10 * time.Second)
		release := f.stickProbes()
		time.Sleep(time.Minute)
		f.with(func() { f.result = errRefused })
		release()
		synctest.Wait()

		if r := f.monitor.Legion("l", 1); !r.CheckFailing {
			f.t.Errorf("got %+v, want a failure", r)
		}
	}, c)
}

func TestSlowProbeWithinItsAllowancePasses(t *testing.T) {
	c := defaultCheck("", "l")
	c.Fall = 1
	runFixture(t, func(f *fixture) {
		time.Sleep(11 * time.Second)
		defer f.stickProbes()()
		time.Sleep(c.Timeout + guardianAllowance)
		if r := f.monitor.Legion("l", 1); r.CheckFailing {
			f.t.Errorf("got %+v, want no failure", r)
		}
	}, c)
}

func TestStopAbandonsStuckProbe(t *testing.T) {
	for stuckFor, want := range map[time.Duration]time.Duration{3 * time.Second: probeStopWait, time.Minute: 0} {
		runFixture(t, func(f *fixture) {
			defer f.stickProbes()()
			time.Sleep(stuckFor)

			start := time.Now()
			f.stop()
			if took := time.Since(start); took != want {
				f.t.Errorf("stop took %v with probes that were stuck for %v, want %v", took, stuckFor, want)
			}
		}, defaultCheck("d", ""), defaultCheck("", "l"))
	}
}
