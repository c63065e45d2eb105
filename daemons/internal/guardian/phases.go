package guardian

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// killRetryInterval is the delay between scans for processes that still have to be killed.
const killRetryInterval = 10 * time.Millisecond

// step advances the guardian's state machine and reports daemon changes to the node.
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

	g.stepVIPs()
	g.survivors.step(g, now)
	g.stepJobs(now)
	g.program.step(g, now)
	switch g.phase {
	case phaseLordHooks:
		g.stepLordHooks(now)
	case phaseRunning:
		for _, runner := range g.daemons {
			runner.step(g, now)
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
			g.finishShutdown() // the node died before it read the final report
		case !g.out.pending():
			g.phase = phaseExit
		}
	}
	g.reportChanges()
}

// checkShutdown begins a shutdown if the soft deadline has passed, the node has died, or SIGTERM was received.
func (g *guardianProcess) checkShutdown(now clock.Reading) {
	if g.deadline.SoftExpired(now) || g.enforcer.fired.Load() {
		g.noTicket = g.noTicket || !g.eof
		if g.reason != deadline.Expired {
			g.beginShutdown(deadline.Expired, 0)
		}
	}

	if g.eof && g.reason != deadline.NodeDied && g.reason != deadline.Expired {
		g.beginShutdown(deadline.NodeDied, 0)
	}

	// A service manager may signal all processes of a service. The parent of a foreground program's guardian then requests
	// the stop, and keeps renewing during it.
	if g.gotSIGTERM.Load() && g.phase < phaseStopping && !g.program.pending {
		g.beginShutdown(deadline.Stop, 0)
	}
}

// beginShutdown starts the shutdown, or shortens one that is in progress. It never postpones the time of SIGKILL.
func (g *guardianProcess) beginShutdown(reason deadline.Reason, requestedGrace time.Duration) {
	if g.phase == phaseNew {
		g.phase = phaseExit // no assignment was received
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
		g.program.stop(g)
		for _, job := range g.jobs {
			job.stop(g)
		}
		for _, runner := range g.daemons {
			runner.stop(g)
		}
	}

	if first || reason != deadline.Stop {
		g.reason = reason // a later graceful stop must not replace the reason: renewals would count again
	}

	g.noTicket = g.noTicket || reason == deadline.ProtocolError
	g.killAt = min(g.killAt, killAt)
}

func (g *guardianProcess) stepLordHooks(now clock.Reading) {
	if !g.started && !g.deadline.MayStart(now) {
		return // too little lease is left; wait for a renewal or the deadline
	}
	if !g.vips.state.Ready {
		return // hooks and daemons may bind to the floating IPs
	}

	g.started = true
	switch done, ok := g.hooks.step(g, now, false); {
	case !ok:
		g.result.HookFailed = true
		g.beginShutdown(deadline.HookFailed, 0)
	case done && g.phase == phaseLordHooks:
		g.phase = phaseRunning
		g.program.step(g, now)
		for _, runner := range g.daemons {
			runner.step(g, now)
		}
	}
}

// stepStopping waits for the last child to be reaped, and escalates to SIGKILL when the grace period expires.
func (g *guardianProcess) stepStopping(now clock.Reading) {
	for _, runner := range g.daemons {
		runner.stepStopping(g, now)
	}

	switch gone := g.childless && g.signalExternal(0) == 0; {
	case gone && !g.vips.state.Done: // wait for the removal of the floating IPs
	case gone:
		g.onAllReaped(now)
	case now.Boot >= g.killAt || g.deadline.MustKill(now):
		if g.reason == deadline.Stop && !g.deadline.MustKill(now) {
			g.program.noteKill(g)
		}
		g.killAll()
	default:
		g.hooks.stopping.step(g, now, g.hooks.firstProcess())
		g.program.stopping.step(g, now, g.program.firstProcess())
		if !slices.ContainsFunc(g.programStops(), (*gracefulStop).isPending) {
			g.stopLeftovers(now)
		}
	}
}

// programStops returns the stops of all programs.
func (g *guardianProcess) programStops() []*gracefulStop {
	stops := []*gracefulStop{&g.hooks.stopping, &g.program.stopping}
	for _, runner := range g.daemons {
		stops = append(stops, &runner.stopping)
	}
	for _, job := range g.jobs {
		stops = append(stops, &job.stopping)
	}
	return stops
}

// stopLeftovers stops what finished lord hooks have left, and the processes whose program is unknown. They go last, because
// a daemon or job may need them while it cleans up. They have no first process, so each of them receives SIGTERM. When none
// is left, stopLeftovers ends the PID namespace.
func (g *guardianProcess) stopLeftovers(now clock.Reading) {
	if !g.leftovers.begun {
		g.leftovers.signalEach(g.stoppingProcesses(anyProgram, now), unix.SIGTERM)
		g.leftovers.begin(g, anyProgram, firstProcess{}, 0, g.killAt-now.Boot)
	}

	g.leftovers.step(g, now, firstProcess{})
	if g.leftovers.finished {
		g.namespace.kill()
	}
}

// onAllReaped runs when no child is left. It starts the unlord hooks if they are needed and time remains.
func (g *guardianProcess) onAllReaped(now clock.Reading) {
	g.onlyUnlordLeft = true
	g.armKillTimer()
	hooks := g.assignment.Spec.UnlordHooks
	switch {
	case !g.started || len(hooks) == 0:
		g.result.Undone = true
		g.enterDown()
	case g.cleanupEnded(now):
		g.sendLog("", "not enough lease time left to run unlord hooks", true)
		g.enterDown()
	default:
		g.phase = phaseUnlordHooks
		g.hooks = hookSequence{
			commands: hooks,
			label:    "unlord hook",
			timeout:  g.assignment.Spec.HookTimeout,
			results:  make(protocol.HookResults, len(hooks)),
		}
		copy(g.hooks.results, g.assignment.Unlord)
		g.reportUnlord()
		g.stepUnlordHooks(now)
	}
}

// cleanupEnded reports whether the unlord hooks must be killed.
func (g *guardianProcess) cleanupEnded(now clock.Reading) bool {
	return !g.deadline.Forever && g.deadline.UntilCleanupEnds(now) <= 0
}

// stepUnlordHooks runs all unlord hooks, even after a failure, and retries those that failed until the cleanup time
// ends (R16). Each renewal postpones that end, so the node decides whether a failure blocks the next lord.
func (g *guardianProcess) stepUnlordHooks(now clock.Reading) {
	h := &g.hooks
	if h.retryAt != 0 && now.Boot >= h.retryAt && g.deadline.MayUnlord(now) {
		g.killTagged(hookTag) // what the last attempt left behind
		h.next = 0
		h.retryAt = 0
	}

	done, _ := h.step(g, now, true)
	g.result.Undone = h.results.Succeeded()
	switch {
	case g.cleanupEnded(now), done && (g.result.Undone || g.deadline.Forever || !g.deadline.MayUnlord(now)):
		g.phase = phaseFinalKill
		g.stepFinalKill(now)
	case done && h.retryAt == 0:
		h.retryAt = now.Boot + deadline.UnlordRetry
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
	g.removeAdoptedList()
	g.result.Undone = g.result.Undone && g.vips.state.Removed
	g.finishShutdown()
}

// killAll sends SIGKILL to every live descendant of the guardian. It is called repeatedly until wait returns ECHILD.
// That proves that none is left: as a subreaper the guardian inherits all orphans, and the init of a namespace exits
// only after every process inside it.
func (g *guardianProcess) killAll() {
	if !g.deadline.Forever {
		// The guardian is evidently running, so push the kill timer back: it must not fire while the guardian waits for
		// a process in uninterruptible sleep. The timer still fires if the guardian is paused from now on.
		g.killTimer.arm(g.deadline.Timing.Kill / 2) // armKillTimer has already logged a failure
	}
	g.cgroup.Kill() // the tree walk below is the fallback
	proc.KillDescendants(g.self)
	g.signalExternal(unix.SIGKILL)
	if g.deadline.Forever { // with a lease, the node soon kills this guardian and waits for the processes itself
		g.noteKilled(proc.Descendants(g.self)...)
	}
}

// nextWakeup returns the time until the next scheduled action, not counting lease deadlines.
func (g *guardianProcess) nextWakeup(now clock.Reading) time.Duration {
	next := time.Hour
	switch g.phase {
	case phaseLordHooks, phaseUnlordHooks:
		next = g.hooks.nextWakeup(now)
	case phaseRunning:
		if g.program.lingers(g) {
			next = g.program.lingerUntil - now.Boot
		}
		for _, runner := range g.daemons {
			next = min(next, runner.nextWakeup(g, now))
		}
	case phaseStopping:
		next = max(g.killAt-now.Boot, killRetryInterval)
		for _, stop := range append(g.programStops(), &g.leftovers) {
			next = min(next, stop.nextWakeup(g, now))
		}
	case phaseFinalKill, phaseDown:
		next = killRetryInterval
	}

	for _, job := range g.jobs {
		next = min(next, job.nextWakeup(g, now))
	}
	return min(next, g.survivors.nextWakeup(now))
}

// reportChanges sends the node the state of each daemon that has changed.
func (g *guardianProcess) reportChanges() {
	for _, runner := range g.daemons {
		if runner.changed && !g.eof && len(g.out.buf) < 2*maxQueuedBytes {
			runner.changed = false
			g.out.push(&protocol.Message{Kind: protocol.KindState, DaemonIndex: runner.index, Report: runner.report()})
		}
	}
}
