package legion

import (
	"testing"
	"time"
)

func TestFailingLordWithRoleIsNotReplacedBySecondMemberWithRole(t *testing.T) {
	drain := func(_ *testing.T, lord, _ *testNode) { lord.legion.Drain(true) }
	stepDown := func(t *testing.T, lord, _ *testNode) {
		if err := lord.operator().StepDown(t.Context(), ""); err != nil {
			t.Error(err)
		}
	}
	stepDownTo := func(t *testing.T, lord, other *testNode) {
		if err := lord.operator().StepDown(t.Context(), other.id); err != nil {
			t.Error(err)
		}
	}

	failingCheck := Health{CheckFailing: true, Reason: "pg_isready failed"}
	for name, c := range map[string]struct {
		health  Health // of the lord
		command func(t *testing.T, lord, other *testNode)
		moves   bool
	}{
		"plain check":                     {health: failingCheck},
		"plain check, undecided role":     {health: Health{CheckFailing: true, Role: Undecided, Reason: "pg_isready failed"}},
		"failing daemon":                  {health: crashLoop},
		"required check":                  {health: Health{CheckFailing: true, Required: Failed}, moves: true},
		"role check":                      {health: Health{Role: Failed}, moves: true},
		"drain":                           {command: drain, moves: true},
		"drain after a plain check":       {health: failingCheck, command: drain, moves: true},
		"step-down":                       {command: stepDown, moves: true},
		"step-down after a plain check":   {health: failingCheck, command: stepDown, moves: true},
		"step-down after a daemon failed": {health: crashLoop, command: stepDownTo, moves: true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				w := newTestCluster(t)
				witness := w.add(nodeA, 0) // it has no role check
				primary := w.add(nodeB, 10)
				primary.setHealth(Health{HasRoleCheck: true})
				w.wantLord(primary, 3*time.Second)
				w.group.transfer(witness)

				stale := w.add(nodeC, 20)
				stale.setHealth(Health{HasRoleCheck: true})
				w.wantStableLord(primary, 3*time.Second)

				c.health.HasRoleCheck = true
				primary.setHealth(c.health)
				if c.command != nil {
					w.wantStableLord(primary, 2*time.Second)
					c.command(t, primary, stale)
				}
				if c.moves {
					w.wantLord(stale, 2*time.Second)
					return
				}

				w.wantStableLord(primary, 2*firstHoldDown)
				if got := witness.legion.View().Unhealthy(); got != c.health.Reason {
					t.Errorf("Unhealthy = %q, want %q", got, c.health.Reason)
				}
				if primary.legion.View().WouldFailOver() {
					t.Error("the lord expects a handover, so it would delay the restart of an unhealthy daemon")
				}

				primary.setHealth(Health{HasRoleCheck: true})
				w.wantStableLord(primary, 2*firstHoldDown)
			})
		})
	}
}
