//go:build integration

package daemons

import (
	"errors"
	"testing"
	"time"
)

func TestGuardianRestartsOnlyTheNamedDaemons(t *testing.T) {
	f := newFixture(t)
	// d1 ignores its stop signal. The worker of d2 outlives its shell and needs the grace period to finish.
	c := f.leasedSpec("sleep 1000", "trap '' TERM; exec sleep 1001",
		`sh -c 'trap "sleep 0.2; echo clean >> `+f.path("log")+`; exit" TERM; echo start >> `+f.path("log")+`; sleep 1002 & wait'; true`)
	c.Daemons[1].StopGrace, c.Daemons[2].StopGrace = 100*time.Millisecond, longTimeout
	r := f.startHandoffChain(c, startOptions{})
	r.awaitRunning()
	awaitRenewed(t, r.Guardian, "the traps are set", func() bool { return f.countExact("sleep 1001") == 1 && f.countExact("sleep 1002") == 1 })

	r.adopt(r.detach())
	before := r.pids()
	if err := errors.Join(r.Restart("d1"), r.Restart("d2")); err != nil {
		t.Fatal(err)
	}
	awaitRenewed(t, r.Guardian, "both run again", func() bool {
		if n := f.countExact("sleep 1001"); n > 1 {
			t.Fatalf("%d copies of d1", n)
		}
		s := r.Status()
		return s[1].Restarts == 1 && s[1].State == Running && len(f.lines("log")) >= 3
	})

	s := r.Status()
	if s[0].PID != before[0] || s[1].PID == before[1] || s[1].LastExit != "signal: killed" || s[1].UnplannedExits+s[2].UnplannedExits != 0 {
		t.Errorf("status after the restart: %+v", s)
	}
	if log := f.lines("log"); log[1] != "clean" {
		t.Errorf("log of d2 = %q, want a clean stop before the second start", log)
	}
	if err := r.Restart("other"); !errors.Is(err, ErrUnknownDaemon) {
		t.Errorf("Restart(other) = %v", err)
	}
}
