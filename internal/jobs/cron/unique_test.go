package cron

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestUniqueJobWaitsForInheritedRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		b.inherited = 1
		r, stop := b.start(b.job("-1 -1 -1 -1 -1 backup", unique))
		defer stop()

		time.Sleep(150*time.Second + time.Millisecond)
		if runFirst(r) == nil {
			t.Error("runNow succeeded")
		}
		if b.want(); r.Status()[0].Running != 1 {
			t.Errorf("%d runs are running, want only the inherited one", r.Status()[0].Running)
		}

		b.locked(func() { b.inherited = 0 })
		time.Sleep(2 * time.Second)
		b.want("backup 00:02:00 00:02:31")
	})
}

func TestRunNowRefusesUniqueJobWhileItIsClaimed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		b.group.setLord(true)
		defer b.group.setLord(false)
		b.group.replyDelay = 10 * time.Second
		r, stop := b.start(b.job("-1 -1 -1 -1 -1 backup", unique, inLegion))
		defer stop()
		time.Sleep(15 * time.Second) // the schedule is set first
		if runFirst(r) == nil {
			t.Error("runNow succeeded")
		}
	})
}
