//go:build integration

package daemons

import (
	"testing"

	"github.com/cohortd/cohort/internal/sys/clock"
)

func TestLaunchThatOutlastsItsLeaseRunsNothing(t *testing.T) {
	f := newFixture(t)
	command := "echo ran >> " + f.path("ran")
	c := f.leasedSpec(command)
	c.LordHooks = []string{command}
	c.UnlordHooks = []string{command}
	age := c.Timing.Lease
	c.Since = clock.Reading{Boot: c.Since.Boot - age, Mono: c.Since.Mono - age, Raw: c.Since.Raw - age}

	g, err := Start(c, "", testLog(t))
	if err == nil {
		awaitClosed(t, "down", g.Down(), longTimeout)
		t.Error("Start succeeded after the lease had expired")
	}
	if got := f.lines("ran"); len(got) != 0 {
		t.Errorf("ran %q, want nothing", got)
	}
}
