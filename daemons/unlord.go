package daemons

import (
	"cmp"
	"log/slog"
	"slices"
	"time"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/internal/protocol"
)

// setUnlordResults records a report of this handle's guardian, or of its substitute.
func (g *Guardian) setUnlordResults(results protocol.HookResults) {
	g.mu.Lock()
	g.unlord = results
	g.mu.Unlock()
	if g.opt.parent != nil {
		g.opt.parent.setUnlordResults(results)
	}
}

// finishUnlordHooks runs, under a substitute guardian, the unlord hooks that the guardian left unfinished. It reports
// whether all hooks have succeeded.
//
// While the lease and the cleanup time last, the substitute also retries failed hooks. Afterwards only those hooks run
// that were interrupted or never started. Another node may already be lord then, but an IP address configured on both
// nodes does more harm than a hook that overlaps with the new lord's daemons. Sweep makes the same choice after a crash.
func (g *Guardian) finishUnlordHooks() bool {
	for ranWithoutLease := false; ; {
		g.mu.Lock()
		c := g.spec
		d := g.deadline
		abandoned := g.abandoned
		results := make(protocol.HookResults, len(c.UnlordHooks))
		copy(results, g.unlord)
		g.mu.Unlock()
		inTime := d.MayUnlord(g.clock.Now())
		switch {
		case results.Succeeded(), len(g.opt.unlord) > 0, !slices.Contains(results, "") && (c.Forever || !inTime):
			return results.Succeeded()
		case abandoned:
			return true
		case ranWithoutLease:
			for i := range results {
				results[i] = cmp.Or(results[i], "its guardian died or did not start")
			}
			g.setUnlordResults(results)
			return false
		case !inTime:
			g.log.Warn("running unlord hooks after the lease expired; to delay the next lord, raise cleanup in legion-timing")
			c.Forever = true
			c.Timing = Timing{}
		}

		ranWithoutLease = c.Forever
		c.Since = d.Since
		opt := g.opt
		opt.stateFile = g.stateFile
		opt.unlord = results
		opt.parent = g
		if !runUnlordHooks(c, opt, g.log).Succeeded() && g.mayRetry() {
			time.Sleep(deadline.UnlordRetry) // the substitute died or did not start
		}
	}
}

func (g *Guardian) mayRetry() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return !g.abandoned && !g.deadline.Forever && g.deadline.MayUnlord(g.clock.Now())
}

// runUnlordHooks continues the unlord hooks of c from opt.unlord under a new guardian, and returns their results. The new
// guardian's state file replaces the old one, so a crash meanwhile leaves one state file and not two.
func runUnlordHooks(c Spec, opt startOptions, log *slog.Logger) protocol.HookResults {
	c.Daemons = nil
	c.LordHooks = nil
	c.VIPs = nil
	c.Ticket = nil

	g, err := start(c, opt, log)
	if err != nil {
		log.Error("failed to run unlord hooks", "err", err)
		return opt.unlord
	}

	if p := opt.parent; p != nil {
		p.mu.Lock()
		p.substitute = g
		abandoned := p.abandoned
		p.mu.Unlock()
		if abandoned {
			g.Abandon()
		}
	}

	<-g.Down()
	return g.unlord
}
