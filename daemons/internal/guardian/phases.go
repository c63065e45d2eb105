package guardian

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/clock"
)

// killRetryInterval is the pause between two looks for what still has to be killed.
const killRetryInterval = 10 * time.Millisecond

// step does what is due.
func (g *guardianProcess) step(now clock.Reading) {
	if g.phase == phaseNew {
		if g.eof || g.gotSIGTERM.Load() {
			g.beginShutdown(deadline.Stop, 0)
		}
		return
	}
	if g.phase < phaseDown {
		g.checkShutdown(now)
	}
	g.stepJobs(now)
	switch g.phase {
	case phaseLordHooks:
		g.stepLordHooks(now)
	case phaseRunning:
		for _, k := range g.daemons {
			k.step(g, now)
		}
	case phaseStopping:
		g.stepStopping(now)
	case phaseUnlordHooks:
		g.stepUnlordHooks(now)
	case phaseFinalKill:
		g.stepFinalKill(now)
	case phaseDown:
		switch {
		case g.eof:
			g.finishShutdown() // the node died before it could take the news
		case !g.out.pending():
			g.phase = phaseExit
		}
	}
	g.reportChanges()
}

// checkShutdown looks for reasons to end.
func (g *guardianProcess) checkShutdown(now clock.Reading) {
	if g.deadline.Over(now) {
		g.noTicket = g.noTicket || !g.eof
		if g.reason != deadline.Passed {
			g.beginShutdown(deadline.Passed, 0)
		}
	}
	if g.eof && g.reason != deadline.Orphan && g.reason != deadline.Passed {
		g.beginShutdown(deadline.Orphan, 0)
	}
	if g.gotSIGTERM.Load() && g.phase < phaseStopping {
		g.beginShutdown(deadline.Stop, 0)
	}
}

// beginShutdown begins the end, or hurries one that has begun. It never makes an end slower.
func (g *guardianProcess) beginShutdown(reason deadline.Reason, requestedGrace time.Duration) {
	if g.phase == phaseNew {
		g.phase = phaseExit // never told to run anything
	}
	if g.phase >= phaseDown {
		return
	}
	now := g.clock.Now()
	if requestedGrace <= 0 {
		requestedGrace = g.assignment.Spec.Timing.StopGrace
	}
	grace := deadline.Grace(reason, g.deadline, now, requestedGrace, len(g.assignment.Spec.UnlordHooks) > 0)
	killAt := now.Boot + grace
	first := g.phase < phaseStopping
	if first {
		g.phase = max(g.phase, phaseStopping)
		g.killAt = killAt
		g.out.push(&protocol.Message{Kind: protocol.KindShuttingDown, Reason: reason})
		g.hooks.stop(g)
		for _, e := range g.jobs {
			e.stop(g, now)
		}
	}
	if first || reason != deadline.Stop {
		g.reason = reason // a stop to plan that comes later does not make it one: renewals would count again
	}
	g.noTicket = g.noTicket || reason == deadline.Broken
	g.killAt = min(g.killAt, killAt)
	for _, k := range g.daemons {
		if first {
			k.stop(g, now)
		}
		k.killAt = min(k.killAt, g.killAt)
	}
}

func (g *guardianProcess) stepLordHooks(now clock.Reading) {
	if !g.started && !g.deadline.MayStart(now) {
		return // nothing was started, and perhaps nothing ever will be
	}
	g.started = true
	switch done, ok := g.hooks.step(g, now, false); {
	case !ok:
		g.result.HookFailed = true
		g.beginShutdown(deadline.Hook, 0)
	case done && g.phase == phaseLordHooks:
		g.phase = phaseRunning
		for _, k := range g.daemons {
			k.step(g, now)
		}
	}
}

// stepStopping waits until the last child is reaped, and helps.
func (g *guardianProcess) stepStopping(now clock.Reading) {
	alive := slices.ContainsFunc(g.jobs, (*runningJob).isRunning)
	for _, k := range g.daemons {
		k.stepStopping(g, now)
		alive = alive || k.pid != 0
	}
	switch {
	case g.childless:
		g.onAllReaped(now)
	case now.Boot >= g.killAt || g.deadline.MustKill(now):
		g.killAll()
	case alive:
	case g.namespace.onlyInitLeft(g.self):
		g.namespace.kill()
	case !g.orphansSignaled:
		// What daemons and hooks have left behind: asked once, then killed with the rest.
		g.orphansSignaled = true
		for _, p := range proc.Descendants(g.self) {
			if p.PID == g.namespace.initPID {
				continue
			}
			p.Signal(unix.SIGTERM) //nolint:errcheck // gone already
			p.Signal(unix.SIGCONT) //nolint:errcheck // gone already
		}
	}
}

// onAllReaped goes on when everything that ran is reaped.
func (g *guardianProcess) onAllReaped(now clock.Reading) {
	g.armKillTimer() // as far as the lease allows again: the killing had shortened it
	hooks := g.assignment.Spec.UnlordHooks
	switch {
	case !g.started || len(hooks) == 0:
		g.result.Undone = true
		g.enterDown()
	case g.deadline.MustKill(now):
		g.sendLog("", "no time left for the unlord hooks", true)
		g.enterDown()
	default:
		g.phase = phaseUnlordHooks
		g.result.Undone = true
		g.hooks = hookSequence{commands: hooks, label: "unlord hook", timeout: g.assignment.Spec.HookTimeout, continueOnError: true}
		g.stepUnlordHooks(now)
	}
}

// stepUnlordHooks runs the unlord hooks, all of them, until the kill time at the latest.
func (g *guardianProcess) stepUnlordHooks(now clock.Reading) {
	done, ok := g.hooks.step(g, now, true)
	if !ok {
		g.result.Undone = false
	}
	if g.deadline.MustKill(now) && !done {
		g.result.Undone = false
		done = true
	}
	if done {
		g.hooks.stop(g)
		g.phase = phaseFinalKill
		g.stepFinalKill(now)
	}
}

func (g *guardianProcess) stepFinalKill(clock.Reading) {
	if g.childless {
		g.enterDown()
		return
	}
	g.killAll()
}

func (g *guardianProcess) enterDown() {
	g.phase = phaseDown
	g.finishShutdown()
}

// killAll kills everything that this guardian has ever started and that still lives. It is called again until wait says
// that there is no child left: as a subreaper the guardian inherits every orphan below it, and the init of a namespace
// ends after all that is inside, so then there is none at all.
func (g *guardianProcess) killAll() {
	if !g.deadline.Forever {
		// A guardian that kills is not stopped; while it waits for a program in an uninterruptible sleep the fuse must not
		// take it away. Should it be stopped now, the fuse still burns.
		g.killTimer.arm(g.deadline.Timing.Kill / 2) //nolint:errcheck // noted when it was first wound
	}
	g.cgroup.Kill() //nolint:errcheck // then by tree
	for _, p := range proc.Descendants(g.self) {
		if !p.IsZombie() {
			p.Signal(unix.SIGKILL) //nolint:errcheck // gone already
		}
	}
}

// nextWakeup is the time until something of ours other than the lease is due.
func (g *guardianProcess) nextWakeup(now clock.Reading) time.Duration {
	next := time.Hour
	switch g.phase {
	case phaseLordHooks, phaseUnlordHooks:
		next = g.hooks.nextWakeup(now)
	case phaseRunning:
		for _, k := range g.daemons {
			next = min(next, k.nextWakeup(g, now))
		}
	case phaseStopping:
		next = g.killAt - now.Boot
		alive := false
		for _, k := range g.daemons {
			if k.pid != 0 {
				alive = true
				next = min(next, k.killAt-now.Boot)
			}
		}
		if g.namespace.initPID != 0 && !alive {
			next = 0 // nobody tells us of the ends of what the init has inherited
		}
		next = max(next, killRetryInterval)
	case phaseFinalKill, phaseDown:
		next = killRetryInterval
	}
	for _, e := range g.jobs {
		next = min(next, e.nextWakeup(g, now))
	}
	return next
}

// reportChanges tells the node which daemons have changed.
func (g *guardianProcess) reportChanges() {
	for _, k := range g.daemons {
		if k.changed && !g.eof && len(g.out.buf) < 2*maxQueuedBytes {
			k.changed = false
			g.out.push(&protocol.Message{Kind: protocol.KindState, DaemonIndex: k.index, Report: k.report()})
		}
	}
}
