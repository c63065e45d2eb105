package cachefsm

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

func TestStampClockCountsSuspendButNotFastSlew(t *testing.T) {
	var c stampClock
	v := &leaderView{stamp: 1000}
	for _, step := range []struct {
		name string
		now  clock.Reading
		want time.Duration
	}{
		{"normal", clock.Reading{Boot: 100, Mono: 100, Raw: 100}, 1100},
		{"slewed slow", clock.Reading{Boot: 192, Mono: 192, Raw: 200}, 1192},
		{"slewed fast", clock.Reading{Boot: 300, Mono: 300, Raw: 300}, 1292},
		{"suspended", clock.Reading{Boot: 800, Mono: 300, Raw: 300}, 1792},
	} {
		if got := c.next(v, step.now); got != step.want {
			t.Errorf("%s: timestamp %d, want %d", step.name, got, step.want)
		}
	}
}

// A node that leads for the second time must not append an entry with a timestamp from its first term.
func TestEntryStampedInAnEarlierTermIsNotAppended(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		leader := r.waitLeader()
		earlier := leader.g.view.Load()
		r.transfer(r.follower().id)
		r.transfer(leader.id)

		if _, err := leader.g.commit(earlier, entryOf(0)); err == nil {
			t.Error("the entry was committed")
		}
		if _, err := leader.g.commit(leader.g.view.Load(), entryOf(0)); err != nil {
			t.Errorf("with the current view: %v", err)
		}
	})
}
