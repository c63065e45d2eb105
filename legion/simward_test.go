package legion

import (
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/internal/clock"
)

// simDaemons is how many daemons a lord has.
const simDaemons = 2

// simWard is a guardian with two daemons and a lord hook whose effect lasts until it is undone or killed. It goes through
// the phases of package daemons, with that package's deadlines. It has no fuse and its daemons no death signal: the rules
// have to hold without them.
type simWard struct {
	deadline.Deadline
	s       *sim
	n       *simNode
	p       *simSeat
	life    int // of the main that keeps it
	epoch   uint64
	boot    uint64
	numbers lord.Numbers

	phase        simPhase
	why          deadline.Reason
	dead         bool // the guardian itself
	eof          bool // main is dead
	begun        bool
	noTicket     bool
	killAt       time.Duration // boot clock
	stalledUntil time.Duration
	inbox        []func()
	wake         *simAlarm
	daemons      [simDaemons]simDaemon
	hook         *simLife // what the lord hook does
	hookOver     bool     // its program has ended
	hookFails    bool
	unlord       *simLife // the unlord hook's program
	undoFails    bool
	undone       bool
	killed       bool // everything was
	sweepAt      time.Duration
	taken        bool // its ticket
}

type simPhase uint8

const (
	simHooks simPhase = iota
	simServe
	simEnding
	simUndo
	simDown
)

// simDaemon is a program under a guardian.
type simDaemon struct {
	life     *simLife
	starting bool
	proof    bool          // it ignores TERM
	restart  time.Duration // not before
}

func newSimWard(p *simSeat, epoch uint64, since clock.Reading) *simWard {
	n, s := p.n, p.s
	w := &simWard{
		Deadline: deadline.Deadline{Timing: timingOf(p.holder.numbers), Since: since},
		s:        s, n: n, p: p, life: n.life, epoch: epoch, boot: n.bootID, numbers: p.holder.numbers,
		hookFails: n.hookFails, undoFails: n.undoFails, sweepAt: -1,
	}
	w.wake = newAlarm(s, w.turn)
	for i := range w.daemons {
		w.daemons[i].proof = !s.calm && s.oneIn(3)
	}
	if !s.calm && s.oneIn(50) {
		w.phase, w.dead = simDown, true // it cannot be started
	}
	w.later(2*time.Millisecond, 30*time.Millisecond, func() {
		w.tellMain(func(h *holder) []action { return h.started(n.read(), epoch, w.phase != simDown) })
		w.turn()
	})
	return w
}

// later runs something on this machine, unless that is lost first.
func (w *simWard) later(least, most time.Duration, do func()) {
	lost := w.n.lost
	w.s.after(w.s.between(least, most), func() {
		if w.n.lost == lost {
			w.n.thawed(do)
		}
	})
}

// stall keeps the guardian from running for a while.
func (w *simWard) stall(d time.Duration) {
	if w != nil {
		w.stalledUntil = max(w.stalledUntil, w.s.now+d)
		w.s.at(w.stalledUntil, w.turn)
	}
}

func (w *simWard) stopped() bool { return w != nil && !w.dead && w.s.now < w.stalledUntil }

// tell is what comes from main over the pipe.
func (w *simWard) tell(do func()) {
	w.later(0, time.Millisecond, func() {
		w.inbox = append(w.inbox, do)
		w.turn()
	})
}

// tellMain is what main hears, as long as it is the one that keeps this guardian.
func (w *simWard) tellMain(do func(h *holder) []action) {
	n, p := w.n, w.p
	w.later(0, time.Millisecond, func() {
		told := func() {
			p.act(do(p.holder))
			p.poke()
		}
		if w.s.broken.silentEnd && p.holder.phase == ruling && w.phase >= simEnding {
			return
		}
		switch {
		case n.life == w.life:
			n.onMain(told)
		case n.away && !w.eof:
			n.mail = append(n.mail, told) // it stays in the pipe
		}
	})
}

// turn drains the pipe before it looks at the clock.
func (w *simWard) turn() {
	if w.dead || w.s.now < w.stalledUntil || w.phase == simDown {
		return
	}
	for len(w.inbox) > 0 {
		do := w.inbox[0]
		w.inbox = w.inbox[1:]
		do()
	}
	w.step(w.n.read())
	if w.phase != simDown {
		w.arm(w.n.read())
	}
}

// arm sets the timer, which counts on the boot clock, as the guardian does it.
func (w *simWard) arm(now clock.Reading) {
	left := w.ToKill(now)
	if w.phase < simEnding {
		left = w.Left(now) - w.Timing.Soft
	}
	if left <= 0 {
		left = 10 * time.Millisecond
	}
	next := deadline.Nap(left, w.Over(now) || w.phase >= simEnding)
	if w.phase == simEnding && w.killAt > now.Boot {
		next = min(next, w.killAt-now.Boot)
	}
	w.wake.set(w.s.now + time.Duration(float64(max(next, time.Millisecond))/max(w.n.clock.boot, 0.01)))
}

// push moves the deadline, unless the end has begun (R19).
func (w *simWard) push(since clock.Reading) {
	if w.phase < simEnding || w.why == deadline.Stop {
		w.Extend(since, w.n.read())
	}
}

func (w *simWard) step(now clock.Reading) {
	if w.Over(now) {
		w.noTicket = w.noTicket || !w.eof
		if w.why != deadline.Passed {
			w.end(deadline.Passed, 0)
		}
	}
	if w.eof && w.why != deadline.Orphan && w.why != deadline.Passed {
		w.end(deadline.Orphan, 0)
	}
	switch w.phase {
	case simHooks:
		w.stepHooks(now)
	case simServe:
		w.stepServe(now)
	case simEnding:
		w.stepEnding(now)
	case simUndo:
		w.stepUndo(now)
	}
}

// end begins the end, or hurries one that has begun.
func (w *simWard) end(why deadline.Reason, asked time.Duration) {
	now := w.n.read()
	killAt := now.Boot + deadline.Grace(why, w.Deadline, now, asked, true)
	first := w.phase < simEnding
	if first {
		w.phase, w.killAt = simEnding, killAt
		w.tellMain(func(h *holder) []action { return h.ended(w.n.read(), w.epoch) })
		for i := range w.daemons {
			if d := &w.daemons[i]; !d.proof {
				w.die(d, 5*time.Millisecond, 80*time.Millisecond) // TERM
			}
		}
	}
	if first || why != deadline.Stop {
		w.why = why
	}
	w.killAt = min(w.killAt, killAt)
}

func (w *simWard) stepHooks(now clock.Reading) {
	switch {
	case !w.begun && w.MayStart(now):
		w.begun = true
		w.fork(func() {
			w.hook = &simLife{"lord hook", -1, w.epoch}
			w.s.born(w.p.c, w.hook)
			w.later(time.Millisecond, 20*time.Millisecond, func() { w.hookOver = true; w.turn() })
		}, func() { w.begun = false })
	case w.hookOver && w.hookFails:
		w.end(deadline.Hook, 0)
	case w.hookOver:
		w.phase = simServe
		w.stepServe(now)
	}
}

// fork starts a program. The child asks the clock by itself before it executes anything; a guardian that ends kills it.
func (w *simWard) fork(born, not func()) {
	w.later(time.Millisecond, 5*time.Millisecond, func() {
		switch {
		case w.dead || w.phase >= simEnding:
		case w.MayStart(w.n.read()):
			born()
		default:
			not()
		}
		w.turn()
	})
}

func (w *simWard) stepServe(now clock.Reading) {
	for i := range w.daemons {
		d := &w.daemons[i]
		if d.life != nil || d.starting || w.s.now < d.restart || !w.MayStart(now) {
			continue
		}
		d.starting = true
		w.fork(func() {
			d.starting = false
			d.life = &simLife{"daemon", i, w.epoch}
			w.s.born(w.p.c, d.life)
		}, func() { d.starting = false })
	}
}

// die is a daemon's death, unless it has died before.
func (w *simWard) die(d *simDaemon, least, most time.Duration) {
	life := d.life
	if life == nil {
		return
	}
	w.later(least, most, func() {
		if d.life != life {
			return
		}
		d.life = nil
		w.s.gone(w.p.c, life)
		if w.s.broken.ticketEach && w.eof {
			w.ticket()
		}
		d.restart = w.s.now + w.s.between(100*time.Millisecond, time.Second)
		if w.phase == simServe {
			w.s.at(d.restart, w.turn)
		}
		w.reaped()
	})
}

// kill is SIGKILL to everything that runs.
func (w *simWard) kill() {
	if w.killed {
		return
	}
	w.killed = true
	for i := range w.daemons {
		w.die(&w.daemons[i], time.Millisecond, w.s.reap)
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

func (w *simWard) dropHook() {
	if w.hook != nil {
		w.s.gone(w.p.c, w.hook)
		w.hook = nil
	}
}

func (w *simWard) endUnlord() {
	if w.unlord != nil {
		w.s.gone(w.p.c, w.unlord)
		w.unlord = nil
	}
}

// any says whether programs run.
func (w *simWard) any() bool {
	for i := range w.daemons {
		if w.daemons[i].life != nil {
			return true
		}
	}
	return w.unlord != nil
}

// reaped is somebody's end: the guardian's to see, or main's if that one is dead.
func (w *simWard) reaped() {
	w.turn()
	if w.dead && w.phase != simDown && !w.any() && w.hook == nil {
		w.lost()
	}
}

func (w *simWard) stepEnding(now clock.Reading) {
	late := now.Boot >= w.killAt || w.MustKill(now)
	switch {
	case w.any() && late:
		w.kill()
	case w.any():
	case !w.begun:
		w.down(true)
	case w.MustKill(now):
		w.kill()
		w.down(false)
	case w.s.broken.hookInMain && w.eof:
		w.later(time.Second, 5*time.Second, w.dropHook) // nobody waits for what main had started
		w.down(true)
	default:
		w.phase = simUndo
		w.undo()
	}
}

// undo runs the unlord hook.
func (w *simWard) undo() {
	unlord := &simLife{"unlord hook", -1, w.epoch}
	w.unlord, w.killed = unlord, false
	w.s.born(w.p.c, unlord)
	most := 30 * time.Millisecond
	if w.s.oneIn(30) {
		most = time.Second
	}
	w.later(time.Millisecond, most, func() {
		if w.unlord == unlord {
			w.endUnlord()
			w.dropHook()
			w.undone = !w.undoFails
			w.turn()
		}
	})
}

func (w *simWard) stepUndo(now clock.Reading) {
	switch {
	case w.unlord == nil:
		w.down(w.undone)
	case w.MustKill(now):
		w.kill()
	}
}

// down is the guardian's last step: nothing of the epoch lives any more.
func (w *simWard) down(undone bool) {
	w.phase = simDown
	if w.eof && undone && !w.noTicket || w.s.broken.anyTicket {
		w.ticket()
	}
	if !w.eof {
		o := Outcome{HookFailed: w.hookFails, Undone: undone}
		w.tellMain(func(h *holder) []action { return h.down(w.n.read(), w.epoch, o) })
	}
}

// slay is main's way to end all, the guardian too, at the kill time.
func (w *simWard) slay() {
	if w != nil && w.phase != simDown {
		w.dead, w.killed = true, false
		w.kill()
	}
}

// killGuardian is kill -9 of the guardian alone: main ends what it has left (R22).
func (w *simWard) killGuardian() {
	if w == nil || w.dead || w.phase == simDown {
		return
	}
	w.s.tracef("guardian of %s is killed", w.n.id)
	w.dead = true
	w.later(0, 5*time.Millisecond, func() {
		if w.n.life == w.life {
			w.n.onMain(w.slay)
		}
	})
}

// lost is what main does when a guardian is gone and so is all that it ran: it undoes the hooks, as long as there is time.
func (w *simWard) lost() {
	if w.eof || w.sweepAt >= 0 || w.n.life != w.life {
		return
	}
	w.phase = simDown
	now := w.n.read()
	undone := !w.begun || !w.undoFails && w.ToKill(now) > deadline.StartMargin
	w.later(5*time.Millisecond, 50*time.Millisecond, func() {
		w.tellMain(func(h *holder) []action { return h.ended(w.n.read(), w.epoch) })
		w.tellMain(func(h *holder) []action { return h.down(w.n.read(), w.epoch, Outcome{Undone: undone}) })
	})
}

// orphan is the end of main: the guardian ends all by itself and sends its ticket (R21).
func (w *simWard) orphan() { w.tell(func() { w.eof = true }) }

// sweep is what a starting main does to an older boot's guardian. It says whether anything is left (R30).
func (w *simWard) sweep() (busy bool) {
	if w.sweepAt < 0 {
		w.sweepAt = w.s.now // at once, or it may finish by itself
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
	if w.any() || !w.dead && w.phase != simDown {
		return true
	}
	w.dropHook()
	return false
}

// vanish is the end of the machine.
func (w *simWard) vanish() {
	w.dead = true
	for i := range w.daemons {
		if d := &w.daemons[i]; d.life != nil {
			w.s.gone(w.p.c, d.life)
			d.life = nil
		}
	}
	w.dropHook()
	w.endUnlord()
}

// timingOf is what package node gives a guardian of a grant.
func timingOf(n lord.Numbers) deadline.Timing {
	return deadline.Timing{Lease: n.Lease, Soft: n.Soft, Kill: n.Kill, Grace: n.Grace, StopGrace: n.StopGrace, Wait: n.Wait()}
}
