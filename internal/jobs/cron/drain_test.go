package cron

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// A unique job that outlasts its interval is due again at the moment when its run ends.
func TestDrainLeavesDueRunToNextLord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.runDuration = 90 * time.Second
		f.group.setLord(true)
		defer f.group.setLord(false)
		r, stop := f.start(f.job("* * * * * slow", inLegion, unique))
		defer stop()

		sleepUntil("00:00:10")
		r.Drain("web", func() {})
		sleepUntil("00:01:35")
		f.wantRecords(r, "succeeded 00:00:00")

		r.CancelDrain("web")
		sleepUntil("00:01:40")
		f.wantRecords(r, "succeeded 00:00:00", "running 00:01:00")
	})
}

func TestDrainWaitsForInheritedRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.inherited = 1
		r, stop := f.start(f.job("0 12 * * * backup", inLegion), f.job("0 12 * * * local"))
		defer stop()

		var released atomic.Bool
		jobs := r.Drain("web", func() { released.Store(true) })
		time.Sleep(time.Minute)
		if released.Load() || !slices.Equal(jobs, []string{"backup"}) {
			t.Errorf("released: %t, jobs: %q; want a wait for backup", released.Load(), jobs)
		}

		f.locked(func() { f.inherited = 0 })
		time.Sleep(2 * time.Second)
		if !released.Load() {
			t.Error("the drain still waits after the run has exited")
		}
	})
}
