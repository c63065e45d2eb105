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
func (w *simGuardian) later(minDelay, maxDelay time.Duration, do func()) {
	lost := w.n.crashes
	w.s.after(w.s.between(minDelay, maxDelay), func() {
		if w.n.crashes == lost {
			w.n.whenUnfrozen(do)
		}
	})
}

// stall pauses the guardian for d.
func (w *simGuardian) stall(d time.Duration) {
	if w != nil {
		w.stalledUntil = max(w.stalledUntil, w.s.now+d)
		w.s.at(w.stalledUntil, w.tick)
	}
}

func (w *simGuardian) stopped() bool { return w != nil && !w.dead && w.s.now < w.stalledUntil }

// sendToGuardian delivers a message from the main process over the pipe.
func (w *simGuardian) sendToGuardian(do func()) {
	w.later(0, time.Millisecond, func() {
		w.inbox = append(w.inbox, do)
		w.tick()
	})
}

// sendToMain delivers a report to the holder, if the main process that owns this guardian is still alive.
func (w *simGuardian) sendToMain(do func(h *lease.Holder) []lease.Action) {
	n, p := w.n, w.p
	w.later(0, time.Millisecond, func() {
		deliver := func() {
			p.executeActions(do(p.holder))
			p.wakeNow()
		}

		if w.s.broken.ignoreGuardianExit && p.holder.Phase() == lease.Lord && w.phase >= simStopping {
			return
		}

		switch {
		case n.generation == w.generation:
			n.onMain(deliver)
		case n.upgrading && !w.eof:
			n.pipeBuffer = append(n.pipeBuffer, deliver) // buffered in the pipe during the upgrade
		}
	})
}

// tick runs one iteration of the guardian's loop. It drains the pipe before it checks the clock.
func (w *simGuardian) tick() {
	if w.dead || w.s.now < w.stalledUntil || w.phase == simDown {
		return
	}
	for len(w.inbox) > 0 {
		do := w.inbox[0]
		w.inbox = w.inbox[1:]
		do()
	}
	w.step(w.n.readClock())
	if w.phase != simDown {
		w.arm(w.n.readClock())
	}
}

// arm sets the wakeup timer on the boot clock, as the real guardian does.
func (w *simGuardian) arm(now clock.Reading) {
	left := w.UntilKill(now)
	if w.phase == simUndo {
		left = w.UntilCleanupEnds(now)
	}
	if w.phase < simStopping {
		left = w.Remaining(now) - w.Timing.Soft
	}

	if left <= 0 {
		left = 10 * time.Millisecond
	}
	next := deadline.TimerInterval(left, w.SoftExpired(now) || w.phase >= simStopping)
	if w.phase == simStopping && w.killAt > now.Boot {
		next = min(next, w.killAt-now.Boot)
	}
	w.wake.set(w.s.now + time.Duration(float64(max(next, time.Millisecond))/max(w.n.clock.boot, 0.01)))
}

// extendDeadline moves the deadline, unless a forced stop has begun (R19).
func (w *simGuardian) extendDeadline(since clock.Reading) {
	if w.phase < simStopping || w.reason == deadline.Stop || w.reason == deadline.HookFailed {
		w.Extend(since, w.n.readClock())
	}
}

func (w *simGuardian) step(now clock.Reading) {
	if w.SoftExpired(now) {
		w.noTicket = w.noTicket || !w.eof
		if w.reason != deadline.Expired {
			w.beginStop(deadline.Expired, 0)
		}
	}

	if w.eof && w.reason != deadline.NodeDied && w.reason != deadline.Expired {
		w.beginStop(deadline.NodeDied, 0)
	}

	switch w.phase {
	case simHooks:
		w.stepHooks(now)
	case simServe:
		w.stepServe(now)
	case simStopping:
		w.stepStopping(now)
	case simUndo:
		w.stepUndo(now)
	}
}

// beginStop starts to stop the workload, or moves the kill time forward if it is already stopping.
func (w *simGuardian) beginStop(reason deadline.Reason, grace time.Duration) {
	now := w.n.readClock()
	killAt := now.Boot + deadline.Grace(reason, w.Deadline, now, grace, true)
	first := w.phase < simStopping
	if first {
		w.phase, w.killAt = simStopping, killAt
		w.sendToMain(func(h *lease.Holder) []lease.Action { return h.OnWorkloadStopping(w.n.readClock(), w.epoch) })
		for i := range w.daemons {
			if d := &w.daemons[i]; !d.ignoresTerm {
				w.exitDaemon(d, 5*time.Millisecond, 80*time.Millisecond) // SIGTERM
			}
		}
	}

	if first || reason != deadline.Stop {
		w.reason = reason
	}
	w.killAt = min(w.killAt, killAt)
}

func (w *simGuardian) stepHooks(now clock.Reading) {
	switch {
	case !w.hookStarted && w.MayStart(now):
		w.hookStarted = true
		w.fork(func() {
			w.hook = &simActivity{"lord hook", -1, w.epoch}
			w.s.activityStarted(w.p.c, w.hook)
			w.later(time.Millisecond, 20*time.Millisecond, func() { w.hookExited = true; w.tick() })
		}, func() { w.hookStarted = false })
	case w.hookExited && w.hookFails:
		w.beginStop(deadline.HookFailed, 0)
	case w.hookExited:
		w.phase = simServe
		w.stepServe(now)
	}
}

// fork starts a child process. The child checks the deadline itself before exec, and a stopping guardian kills it.
func (w *simGuardian) fork(born, not func()) {
	w.later(time.Millisecond, 5*time.Millisecond, func() {
		switch {
		case w.dead || w.phase >= simStopping:
		case w.MayStart(w.n.readClock()):
			born()
		default:
			not()
		}
		w.tick()
	})
}

func (w *simGuardian) stepServe(now clock.Reading) {
	for i := range w.daemons {
		d := &w.daemons[i]
		if d.life != nil || d.starting || w.s.now < d.restart || !w.MayStart(now) {
			continue
		}
		d.starting = true
		w.fork(func() {
			d.starting = false
			d.life = &simActivity{"daemon", i, w.epoch}
			w.s.activityStarted(w.p.c, d.life)
		}, func() { d.starting = false })
	}
}

// exitDaemon makes a daemon exit after a random delay, unless it has exited by then.
func (w *simGuardian) exitDaemon(d *simDaemon, minDelay, maxDelay time.Duration) {
	life := d.life
	if life == nil {
		return
	}

	w.later(minDelay, maxDelay, func() {
		if d.life != life {
			return
		}
		d.life = nil
		w.s.activityEnded(w.p.c, life)
		if w.s.broken.ticketPerDaemon && w.eof {
			w.sendTicket()
		}

		d.restart = w.s.now + w.s.between(100*time.Millisecond, time.Second)
		if w.phase == simServe {
			w.s.at(d.restart, w.tick)
		}
		w.reaped()
	})
}

// kill sends SIGKILL to all running processes.
func (w *simGuardian) kill() {
	if w.killed {
		return
	}
	w.killed = true
	for i := range w.daemons {
		w.exitDaemon(&w.daemons[i], time.Millisecond, w.s.reap)
	}

	unlord := w.unlord
	w.later(time.Millisecond, w.s.reap, func() {
		if w.unlord == unlord {
			w.endUnlord()
		}
		if !w.s.broken.hookInMain {
			w.dropHook()
		}
		w.reaped()
	})
}

func (w *simGuardian) dropHook() {
	if w.hook != nil {
		w.s.activityEnded(w.p.c, w.hook)
		w.hook = nil
	}
}

func (w *simGuardian) endUnlord() {
	if w.unlord != nil {
		w.s.activityEnded(w.p.c, w.unlord)
		w.unlord = nil
	}
}

// hasProcesses reports whether a daemon or the unlord hook is running.
func (w *simGuardian) hasProcesses() bool {
	for i := range w.daemons {
		if w.daemons[i].life != nil {
			return true
		}
	}
	return w.unlord != nil
}

// reaped handles the exit of a process, in the guardian or, if the guardian is dead, in the main process.
func (w *simGuardian) reaped() {
	w.tick()
	if w.dead && w.phase != simDown && !w.hasProcesses() && w.hook == nil {
		w.cleanUpAfterGuardian()
	}
}

func (w *simGuardian) stepStopping(now clock.Reading) {
	late := now.Boot >= w.killAt || w.MustKill(now)
	switch {
	case w.hasProcesses() && late:
		w.kill()
	case w.hasProcesses():
	case !w.hookStarted:
		w.finish(true)
	case w.UntilCleanupEnds(now) <= 0:
		w.kill()
		w.finish(false)
	case w.s.broken.hookInMain && w.eof:
		w.later(time.Second, 5*time.Second, w.dropHook) // the guardian does not wait for a hook that main started
		w.finish(true)
	default:
		w.phase = simUndo
		w.undo()
	}
}

// undo runs the unlord hook.
func (w *simGuardian) undo() {
	unlord := &simActivity{"unlord hook", -1, w.epoch}
	w.unlord, w.killed = unlord, false
	w.s.activityStarted(w.p.c, unlord)
	maxDelay := 30 * time.Millisecond
	if w.s.oneIn(30) {
		maxDelay = time.Second
	}

	fails := w.undoFails && w.n.undoFails
	if w.s.slowUnlord > 0 && !w.s.healed {
		maxDelay, fails = w.s.slowUnlord, fails || w.s.oneIn(3)
	}

	w.later(time.Millisecond, maxDelay, func() {
		if w.unlord == unlord {
			w.endUnlord()
			w.undone, w.failing, w.retryAt = !fails, fails, w.s.now+deadline.UnlordRetry
			if !fails {
				w.dropHook()
			}
			w.tick()
		}
	})
}

func (w *simGuardian) stepUndo(now clock.Reading) {
	switch {
	case w.unlord == nil && (w.undone || !w.MayUnlord(now)):
		w.dropHook() // the effect of a hook that was never undone is outside the guarantee
		w.finish(w.undone)
	case w.unlord == nil && w.s.now >= w.retryAt:
		w.undo()
	case w.UntilCleanupEnds(now) <= 0:
		w.kill()
	}
}

// killAtDeadline models the main process at the kill time, which spares unlord hooks during the cleanup time (R13).
func (w *simGuardian) killAtDeadline() {
	if w == nil || w.phase != simUndo || w.Timing.Cleanup == 0 || w.UntilCleanupEnds(w.n.readClock()) <= 0 {
		w.killAll()
		return
	}
	w.later(20*time.Millisecond, 20*time.Millisecond, func() {
		if w.n.generation == w.generation {
			w.n.onMain(w.killAtDeadline)
		}
	})
}

// finish is the guardian's last step, after all processes of the epoch have exited. It sends the ticket or reports to
// the main process.
func (w *simGuardian) finish(undone bool) {
	w.phase = simDown
	if w.eof && undone && !w.noTicket || w.s.broken.alwaysSendTicket {
		w.sendTicket()
	}
	if !w.eof {
		o := lease.WorkloadOutcome{HookFailed: w.hookFails, Undone: undone}
		w.sendToMain(func(h *lease.Holder) []lease.Action { return h.OnWorkloadDown(w.n.readClock(), w.epoch, o) })
	}
}

// killAll models the main process killing the guardian and its workload at the kill time.
func (w *simGuardian) killAll() {
	if w != nil && w.phase != simDown {
		w.dead, w.killed = true, false
		w.kill()
	}
}

// killGuardian sends SIGKILL to the guardian only. The main process then kills the remaining processes (R22).
func (w *simGuardian) killGuardian() {
	if w == nil || w.dead || w.phase == simDown {
		return
	}
	w.s.tracef("guardian of %s is killed", w.n.id)
	w.dead = true
	w.later(0, 5*time.Millisecond, func() {
		if w.n.generation == w.generation {
			w.n.onMain(w.killAll)
		}
	})
}

// cleanUpAfterGuardian models the main process after a guardian and all its processes have died: it undoes the hooks if
// there is enough time.
func (w *simGuardian) cleanUpAfterGuardian() {
	if w.eof || w.sweepAt >= 0 || w.n.generation != w.generation {
		return
	}
	w.phase = simDown
	now := w.n.readClock()
	undone := !w.hookStarted || w.abandoned || !w.undoFails && !w.failing && w.MayUnlord(now)
	w.later(5*time.Millisecond, 50*time.Millisecond, func() {
		w.sendToMain(func(h *lease.Holder) []lease.Action { return h.OnWorkloadStopping(w.n.readClock(), w.epoch) })
		w.sendToMain(func(h *lease.Holder) []lease.Action {
			return h.OnWorkloadDown(w.n.readClock(), w.epoch, lease.WorkloadOutcome{Undone: undone})
		})
	})
}

// orphan closes the pipe, as the death of the main process does. The guardian then stops the workload and sends its
// ticket (R21).
func (w *simGuardian) orphan() { w.sendToGuardian(func() { w.eof = true }) }

// sweep models a starting node that kills a guardian of an earlier incarnation. It reports whether any process remains
// (R30).
func (w *simGuardian) sweep() (busy bool) {
	if w.sweepAt < 0 {
		w.sweepAt = w.s.now // kill immediately, or leave it some time to finish
		if w.s.oneIn(2) {
			w.sweepAt += w.s.between(0, 1500*time.Millisecond)
		}
	}

	if w.s.now >= w.sweepAt || w.dead {
		if !w.dead {
			w.dead, w.killed = true, false
		}
		w.kill()
	}

	if w.hasProcesses() || !w.dead && w.phase != simDown {
		return true
	}
	w.dropHook()
	return false
}

// crash removes the guardian and all its processes, as the loss of the machine does.
func (w *simGuardian) crash() {
	w.dead = true
	for i := range w.daemons {
		if d := &w.daemons[i]; d.life != nil {
			w.s.activityEnded(w.p.c, d.life)
			d.life = nil
		}
	}
	w.dropHook()
	w.endUnlord()
}

// timingOf converts the lease timing of a grant to guardian deadlines, as package node does.
func timingOf(n lord.LeaseTiming) deadline.Timing {
	return deadline.Timing{Lease: n.Lease, Soft: n.Soft, Kill: n.Kill, Grace: n.Grace, StopGrace: n.StopGrace, Cleanup: n.Cleanup, Wait: n.ExpiryWait()}
}
