package legion

import (
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

// simDaemons is the number of daemons that each lord runs.
const simDaemons = 2

// simGuardian models a guardian with two daemons and a lord hook whose effect lasts until it is undone or killed. It
// follows the phases of package daemons and uses that package's deadlines. It has no kernel kill timer and its daemons
// have no parent-death signal, because the rules must be safe without them.
type simGuardian struct {
	deadline.Deadline
	s           *simulator
	n           *simNode
	p           *simMember
	generation  int // simNode.generation of the main process that owns it
	epoch       uint64
	incarnation uint64
	leaseTiming lord.LeaseTiming

	phase         simPhase
	reason        deadline.Reason
	dead          bool // the guardian process is dead
	eof           bool // the pipe is closed: the main process is dead
	hookStarted   bool
	noTicket      bool
	killAt        time.Duration // on the boot clock
	stalledUntil  time.Duration
	inbox         []func()
	wake          *simTimer
	daemons       [simDaemons]simDaemon
	hook          *simActivity // the lasting effect of the lord hook
	hookExited    bool         // the lord hook's process has exited
	hookFails     bool
	unlord        *simActivity // the unlord hook's process
	undoFails     bool
	undone        bool
	failing       bool // the latest run of the unlord hook failed
	abandoned     bool
	retryAt       time.Duration
	killed        bool // SIGKILL was sent to all processes
	sweepAt       time.Duration
	ticketApplied bool // a voter reported the release ticket as applied
}

type simPhase uint8

const (
	simHooks simPhase = iota
	simServe
	simStopping
	simUndo
	simDown
)

// simDaemon models a daemon process under a guardian.
type simDaemon struct {
	life        *simActivity
	starting    bool
	ignoresTerm bool
	restart     time.Duration // earliest restart time
}

func newSimGuardian(p *simMember, epoch uint64, since clock.Reading) *simGuardian {
	n, s := p.n, p.s
	w := &simGuardian{
		Deadline: deadline.Deadline{Timing: timingOf(p.holder.Timing()), Since: since},
		s:        s, n: n, p: p, generation: n.generation, epoch: epoch, incarnation: n.incarnation, leaseTiming: p.holder.Timing(),
		hookFails: n.hookFails, undoFails: n.undoFails, sweepAt: -1,
	}

	w.wake = newSimTimer(s, w.tick)
	for i := range w.daemons {
		w.daemons[i].ignoresTerm = !s.noFaults && s.oneIn(3)
	}
	if !s.noFaults && s.oneIn(50) {
		w.phase, w.dead = simDown, true // the guardian fails to start
	}

	w.later(2*time.Millisecond, 30*time.Millisecond, func() {
		w.sendToMain(func(h *lease.Holder) []lease.Action {
			return h.OnWorkloadStarted(n.readClock(), epoch, w.phase != simDown)
		})
		w.tick()
	})
	return w
}

// later runs do after a random delay, unless the machine crashes first.
func (g *simGuardian) later(minDelay, maxDelay time.Duration, do func()) {
	lost := g.n.crashes
	g.s.after(g.s.between(minDelay, maxDelay), func() {
		if g.n.crashes == lost {
			g.n.whenUnfrozen(do)
		}
	})
}

// stall pauses the guardian for d.
func (g *simGuardian) stall(d time.Duration) {
	if g != nil {
		g.stalledUntil = max(g.stalledUntil, g.s.now+d)
		g.s.at(g.stalledUntil, g.tick)
	}
}

func (g *simGuardian) stopped() bool { return g != nil && !g.dead && g.s.now < g.stalledUntil }

// sendToGuardian delivers a message from the main process over the pipe.
func (g *simGuardian) sendToGuardian(do func()) {
	g.later(0, time.Millisecond, func() {
		g.inbox = append(g.inbox, do)
		g.tick()
	})
}

// sendToMain delivers a report to the holder, if the main process that owns this guardian is still alive.
func (g *simGuardian) sendToMain(do func(h *lease.Holder) []lease.Action) {
	n, p := g.n, g.p
	g.later(0, time.Millisecond, func() {
		deliver := func() {
			p.executeActions(do(p.holder))
			p.wakeNow()
		}

		if g.s.broken.ignoreGuardianExit && p.holder.Phase() == lease.Lord && g.phase >= simStopping {
			return
		}

		switch {
		case n.generation == g.generation:
			n.onMain(deliver)
		case n.upgrading && !g.eof:
			n.pipeBuffer = append(n.pipeBuffer, deliver) // buffered in the pipe during the upgrade
		}
	})
}

// tick runs one iteration of the guardian's loop. It drains the pipe before it checks the clock.
func (g *simGuardian) tick() {
	if g.dead || g.s.now < g.stalledUntil || g.phase == simDown {
		return
	}
	for len(g.inbox) > 0 {
		do := g.inbox[0]
		g.inbox = g.inbox[1:]
		do()
	}
	g.step(g.n.readClock())
	if g.phase != simDown {
		g.arm(g.n.readClock())
	}
}

// arm sets the wakeup timer on the boot clock, as the real guardian does.
func (g *simGuardian) arm(now clock.Reading) {
	left := g.UntilKill(now)
	if g.phase == simUndo {
		left = g.UntilCleanupEnds(now)
	}
	if g.phase < simStopping {
		left = g.Remaining(now) - g.Timing.Soft
	}

	if left <= 0 {
		left = 10 * time.Millisecond
	}
	next := deadline.TimerInterval(left, g.SoftExpired(now) || g.phase >= simStopping)
	if g.phase == simStopping && g.killAt > now.Boot {
		next = min(next, g.killAt-now.Boot)
	}
	g.wake.set(g.s.now + time.Duration(float64(max(next, time.Millisecond))/max(g.n.clock.boot, 0.01)))
}

// extendDeadline moves the deadline, unless a forced stop has begun (R19).
func (g *simGuardian) extendDeadline(since clock.Reading) {
	if g.phase < simStopping || g.reason == deadline.Stop || g.reason == deadline.HookFailed {
		g.Extend(since, g.n.readClock())
	}
}

func (g *simGuardian) step(now clock.Reading) {
	if g.SoftExpired(now) {
		g.noTicket = g.noTicket || !g.eof
		if g.reason != deadline.Expired {
			g.beginStop(deadline.Expired, 0)
		}
	}

	if g.eof && g.reason != deadline.NodeDied && g.reason != deadline.Expired {
		g.beginStop(deadline.NodeDied, 0)
	}

	switch g.phase {
	case simHooks:
		g.stepHooks(now)
	case simServe:
		g.stepServe(now)
	case simStopping:
		g.stepStopping(now)
	case simUndo:
		g.stepUndo(now)
	}
}

// beginStop starts to stop the workload, or moves the kill time forward if it is already stopping.
func (g *simGuardian) beginStop(reason deadline.Reason, grace time.Duration) {
	now := g.n.readClock()
	killAt := now.Boot + deadline.Grace(reason, g.Deadline, now, grace, true)
	first := g.phase < simStopping
	if first {
		g.phase, g.killAt = simStopping, killAt
		g.sendToMain(func(h *lease.Holder) []lease.Action { return h.OnWorkloadStopping(g.n.readClock(), g.epoch) })
		for i := range g.daemons {
			if d := &g.daemons[i]; !d.ignoresTerm {
				g.exitDaemon(d, 5*time.Millisecond, 80*time.Millisecond) // SIGTERM
			}
		}
	}

	if first || reason != deadline.Stop {
		g.reason = reason
	}
	g.killAt = min(g.killAt, killAt)
}

func (g *simGuardian) stepHooks(now clock.Reading) {
	switch {
	case !g.hookStarted && g.MayStart(now):
		g.hookStarted = true
		g.fork(func() {
			g.hook = &simActivity{"lord hook", -1, g.epoch}
			g.s.activityStarted(g.p.c, g.hook)
			g.later(time.Millisecond, 20*time.Millisecond, func() { g.hookExited = true; g.tick() })
		}, func() { g.hookStarted = false })
	case g.hookExited && g.hookFails:
		g.beginStop(deadline.HookFailed, 0)
	case g.hookExited:
		g.phase = simServe
		g.stepServe(now)
	}
}

// fork starts a child process. The child checks the deadline itself before exec, and a stopping guardian kills it.
func (g *simGuardian) fork(born, not func()) {
	g.later(time.Millisecond, 5*time.Millisecond, func() {
		switch {
		case g.dead || g.phase >= simStopping:
		case g.MayStart(g.n.readClock()):
			born()
		default:
			not()
		}
		g.tick()
	})
}

func (g *simGuardian) stepServe(now clock.Reading) {
	for i := range g.daemons {
		d := &g.daemons[i]
		if d.life != nil || d.starting || g.s.now < d.restart || !g.MayStart(now) {
			continue
		}
		d.starting = true
		g.fork(func() {
			d.starting = false
			d.life = &simActivity{"daemon", i, g.epoch}
			g.s.activityStarted(g.p.c, d.life)
		}, func() { d.starting = false })
	}
}

// exitDaemon makes a daemon exit after a random delay, unless it has exited by then.
func (g *simGuardian) exitDaemon(d *simDaemon, minDelay, maxDelay time.Duration) {
	life := d.life
	if life == nil {
		return
	}

	g.later(minDelay, maxDelay, func() {
		if d.life != life {
			return
		}
		d.life = nil
		g.s.activityEnded(g.p.c, life)
		if g.s.broken.ticketPerDaemon && g.eof {
			g.sendTicket()
		}

		d.restart = g.s.now + g.s.between(100*time.Millisecond, time.Second)
		if g.phase == simServe {
			g.s.at(d.restart, g.tick)
		}
		g.reaped()
	})
}

// kill sends SIGKILL to all running processes.
func (g *simGuardian) kill() {
	if g.killed {
		return
	}
	g.killed = true
	for i := range g.daemons {
		g.exitDaemon(&g.daemons[i], time.Millisecond, g.s.reap)
	}

	unlord := g.unlord
	g.later(time.Millisecond, g.s.reap, func() {
		if g.unlord == unlord {
			g.endUnlord()
		}
		if !g.s.broken.hookInMain {
			g.dropHook()
		}
		g.reaped()
	})
}

func (g *simGuardian) dropHook() {
	if g.hook != nil {
		g.s.activityEnded(g.p.c, g.hook)
		g.hook = nil
	}
}

func (g *simGuardian) endUnlord() {
	if g.unlord != nil {
		g.s.activityEnded(g.p.c, g.unlord)
		g.unlord = nil
	}
}

// hasProcesses reports whether a daemon or the unlord hook is running.
func (g *simGuardian) hasProcesses() bool {
	for i := range g.daemons {
		if g.daemons[i].life != nil {
			return true
		}
	}
	return g.unlord != nil
}

// reaped handles the exit of a process, in the guardian or, if the guardian is dead, in the main process.
func (g *simGuardian) reaped() {
	g.tick()
	if g.dead && g.phase != simDown && !g.hasProcesses() && g.hook == nil {
		g.cleanUpAfterGuardian()
	}
}

func (g *simGuardian) stepStopping(now clock.Reading) {
	late := now.Boot >= g.killAt || g.MustKill(now)
	switch {
	case g.hasProcesses() && late:
		g.kill()
	case g.hasProcesses():
	case !g.hookStarted:
		g.finish(true)
	case g.UntilCleanupEnds(now) <= 0:
		g.kill()
		g.finish(false)
	case g.s.broken.hookInMain && g.eof:
		g.later(time.Second, 5*time.Second, g.dropHook) // the guardian does not wait for a hook that main started
		g.finish(true)
	default:
		g.phase = simUndo
		g.undo()
	}
}

// undo runs the unlord hook.
func (g *simGuardian) undo() {
	unlord := &simActivity{"unlord hook", -1, g.epoch}
	g.unlord, g.killed = unlord, false
	g.s.activityStarted(g.p.c, unlord)
	maxDelay := 30 * time.Millisecond
	if g.s.oneIn(30) {
		maxDelay = time.Second
	}

	fails := g.undoFails && g.n.undoFails
	if g.s.slowUnlord > 0 && !g.s.healed {
		maxDelay, fails = g.s.slowUnlord, fails || g.s.oneIn(3)
	}

	g.later(time.Millisecond, maxDelay, func() {
		if g.unlord == unlord {
			g.endUnlord()
			g.undone, g.failing, g.retryAt = !fails, fails, g.s.now+deadline.UnlordRetry
			if !fails {
				g.dropHook()
			}
			g.tick()
		}
	})
}

func (g *simGuardian) stepUndo(now clock.Reading) {
	switch {
	case g.unlord == nil && (g.undone || !g.MayUnlord(now)):
		g.dropHook() // the effect of a hook that was never undone is outside the guarantee
		g.finish(g.undone)
	case g.unlord == nil && g.s.now >= g.retryAt:
		g.undo()
	case g.UntilCleanupEnds(now) <= 0:
		g.kill()
	}
}

// killAtDeadline models the main process at the kill time, which spares unlord hooks during the cleanup time (R13).
func (g *simGuardian) killAtDeadline() {
	if g == nil || g.phase != simUndo || g.Timing.Cleanup == 0 || g.UntilCleanupEnds(g.n.readClock()) <= 0 {
		g.killAll()
		return
	}
	g.later(20*time.Millisecond, 20*time.Millisecond, func() {
		if g.n.generation == g.generation {
			g.n.onMain(g.killAtDeadline)
		}
	})
}

// finish is the guardian's last step, after all processes of the epoch have exited. It sends the ticket or reports to
// the main process.
func (g *simGuardian) finish(undone bool) {
	g.phase = simDown
	if g.eof && undone && !g.noTicket || g.s.broken.alwaysSendTicket {
		g.sendTicket()
	}
	if !g.eof {
		o := lease.WorkloadOutcome{HookFailed: g.hookFails, Undone: undone}
		g.sendToMain(func(h *lease.Holder) []lease.Action { return h.OnWorkloadDown(g.n.readClock(), g.epoch, o) })
	}
}

// killAll models the main process killing the guardian and its workload at the kill time.
func (g *simGuardian) killAll() {
	if g != nil && g.phase != simDown {
		g.dead, g.killed = true, false
		g.kill()
	}
}

// killGuardian sends SIGKILL to the guardian only. The main process then kills the remaining processes (R22).
func (g *simGuardian) killGuardian() {
	if g == nil || g.dead || g.phase == simDown {
		return
	}
	g.s.tracef("guardian of %s is killed", g.n.id)
	g.dead = true
	g.later(0, 5*time.Millisecond, func() {
		if g.n.generation == g.generation {
			g.n.onMain(g.killAll)
		}
	})
}

// cleanUpAfterGuardian models the main process after a guardian and all its processes have died: it undoes the hooks if
// there is enough time.
func (g *simGuardian) cleanUpAfterGuardian() {
	if g.eof || g.sweepAt >= 0 || g.n.generation != g.generation {
		return
	}
	g.phase = simDown
	now := g.n.readClock()
	undone := !g.hookStarted || g.abandoned || !g.undoFails && !g.failing && g.MayUnlord(now)
	g.later(5*time.Millisecond, 50*time.Millisecond, func() {
		g.sendToMain(func(h *lease.Holder) []lease.Action { return h.OnWorkloadStopping(g.n.readClock(), g.epoch) })
		g.sendToMain(func(h *lease.Holder) []lease.Action {
			return h.OnWorkloadDown(g.n.readClock(), g.epoch, lease.WorkloadOutcome{Undone: undone})
		})
	})
}

// orphan closes the pipe, as the death of the main process does. The guardian then stops the workload and sends its
// ticket (R21).
func (g *simGuardian) orphan() { g.sendToGuardian(func() { g.eof = true }) }

// sweep models a starting node that kills a guardian of an earlier incarnation. It reports whether any process remains
// (R30).
func (g *simGuardian) sweep() (busy bool) {
	if g.sweepAt < 0 {
		g.sweepAt = g.s.now // kill immediately, or leave it some time to finish
		if g.s.oneIn(2) {
			g.sweepAt += g.s.between(0, 1500*time.Millisecond)
		}
	}

	if g.s.now >= g.sweepAt || g.dead {
		if !g.dead {
			g.dead, g.killed = true, false
		}
		g.kill()
	}

	if g.hasProcesses() || !g.dead && g.phase != simDown {
		return true
	}
	g.dropHook()
	return false
}

// crash removes the guardian and all its processes, as the loss of the machine does.
func (g *simGuardian) crash() {
	g.dead = true
	for i := range g.daemons {
		if d := &g.daemons[i]; d.life != nil {
			g.s.activityEnded(g.p.c, d.life)
			d.life = nil
		}
	}
	g.dropHook()
	g.endUnlord()
}

// timingOf converts the lease timing of a grant to guardian deadlines, as package node does.
func timingOf(n lord.LeaseTiming) deadline.Timing {
	return deadline.Timing{Lease: n.Lease, Soft: n.Soft, Kill: n.Kill, Grace: n.Grace, StopGrace: n.StopGrace, Cleanup: n.Cleanup, Wait: n.ExpiryWait()}
}
