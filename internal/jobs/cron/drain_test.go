package cron

import (
	"slices"
	"strings"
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

func TestDrainHoldsJobsAfterFirstRunsAndWaitsOnceMore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.runDuration = 150 * time.Second
		f.group.setLord(true)
		defer f.group.setLord(false)
		r, stop := f.start(f.job("* * * * * slow", inLegion), f.job("3 0 * * * local"))
		defer stop()

		sleepUntil("00:00:10")
		var released atomic.Bool
		r.Drain("web", func() { released.Store(true) })
		sleepUntil("00:04:29")
		if err := runFirst(r); released.Load() || err == nil {
			t.Errorf("during the second wait: released: %t, manual run: %v; want neither", released.Load(), err)
		}

		time.Sleep(2500 * time.Millisecond)
		if !released.Load() {
			t.Error("the drain still waits after the last run")
		}
		f.want("slow 00:00:00 00:00:00", "slow 00:01:00 00:01:00", "slow 00:02:00 00:02:00", "local 00:03:00 00:03:00")
		f.wantRecords(r, "succeeded 00:00:00", "succeeded 00:01:00", "succeeded 00:02:00", "missed 00:03:00")
		if runs := r.Status()[0].State.Runs; !strings.Contains(runs[len(runs)-1].Error, "drain") {
			t.Errorf("the last record does not name the drain: %+v", runs)
		}

		r.CancelDrain("web")
		sleepUntil("00:04:40")
		f.want("slow 00:04:00 00:04:32")
	})
}
