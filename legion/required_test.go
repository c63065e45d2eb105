package legion

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

func TestOfferIsDeclinedWhenRequiredCheckFailsBeforeConfirmation(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, a, b, c := newThreeNodes(t)
		w.wantLord(c, 3*time.Second)

		// The check fails between the first renewal and its reply.
		b.mu.Lock()
		b.replyDelay = func([]byte, op.Result) time.Duration {
			b.setHealth(Health{Required: Failed})
			return 0
		}
		b.mu.Unlock()

		c.legion.Drain(true)
		w.wantLord(a, 5*time.Second)
		if b.legion.Stats().Renewals == 0 || b.legion.Stats().Gained > 0 {
			t.Errorf("stats = %+v, want a renewal, but no lordship", b.legion.Stats())
		}
	})
}

func TestJoinHookRunsWhileNoMemberPassesRequiredCheck(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, a, b, c := newThreeNodes(t)
		for _, n := range w.list() {
			n.setHealth(Health{Required: Undecided})
		}

		var joined atomic.Bool
		c.stop()
		time.Sleep(2 * time.Second)
		c.cfg.Join = []string{"join"}
		c.hook = func(context.Context, string, []string) error {
			joined.Store(true)
			return nil
		}
		c.start()

		w.wantNoLord(5*time.Second, a, b, c)
		if !joined.Load() {
			t.Error("the join hook has not run")
		}
	})
}
