package daemons

import (
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/internal/clock"
)

const (
	// cut is what the guardian tells of a job that it ended before the job's own end.
	cut = "cut"
	// unbegun is what it tells of a legion's job that it was to end before it had started it.
	unbegun = "not begun"
	// outputPatience is how long a job that has ended is waited for whose output somebody else still holds.
	outputPatience = time.Second
)

// errand is a job inside its guardian. Like hooks it is outside of the daemons' pid namespace, since it is there to signal
// what runs on the machine; and like daemons it waits for the lord hooks.
type errand struct {
	id  uint64
	job Job

	launch   *launch // nil: not started yet
	taps     []*tap
	tail     []string
	began    time.Duration // boot time
	took     time.Duration
	killAt   time.Duration // boot time of the next SIGKILL, when it is being stopped
	status   unix.WaitStatus
	ended    bool // its own process
	stopping bool
	limited  bool
	looked   bool // nothing of it was left when it was looked for
	told     bool // the node knows, and nothing of it is left
}

func (e *errand) mark() string { return fmt.Sprintf("%s/%x", hookMark, e.id) }

// stepErrands goes on with all jobs. A guardian that was started for one alone ends with it.
func (g *guard) stepErrands(now clock.Reading) {
	if len(g.errands) == 0 {
		return
	}
	for _, e := range g.errands { // to start one reads the channel, so there may be more afterwards
		e.step(g, now)
	}
	g.errands = slices.DeleteFunc(g.errands, func(e *errand) bool { return e.told })
	if len(g.errands) == 0 && len(g.keepers) == 0 && g.order.charge.Legion == "" {
		g.end(deadline.Stop, 0)
	}
}

func (e *errand) step(g *guard, now clock.Reading) {
	switch {
	case e.ended:
		e.finish(g, now)
	case e.launch == nil:
		e.start(g, now)
	case e.stopping && now.Boot >= e.killAt:
		g.killMarked(e.mark())
		signalGroup(e.launch.pid, unix.SIGKILL)
		e.killAt = now.Boot + killRound
	case e.stopping:
	case !e.launch.over():
		e.began = now.Boot // it is on its way to its program
	case e.job.Limit > 0 && now.Boot >= e.began+e.job.Limit:
		e.limited = true
		e.stop(g, now)
	}
}

func (e *errand) start(g *guard, now clock.Reading) {
	switch {
	case e.stopping || g.phase >= phaseEnding:
		why := cut
		if g.order.charge.Legion != "" {
			why = unbegun
		}
		e.tell(g, Outcome{Code: -1}, why)
		return
	case !g.mayRun(now):
		return
	}
	before := len(g.taps)
	l, err := g.launch(e.job.Command, Manner{Env: e.job.Env}, e.mark(), e.job.Name, false)
	if err != nil {
		e.tell(g, Outcome{Code: -1}, "cannot be started: "+err.Error())
		return
	}
	e.launch, e.began, e.taps = l, now.Boot, slices.Clone(g.taps[before:])
	for _, t := range e.taps {
		t.tail = &e.tail
	}
}

// mayRun says whether jobs may be started.
func (g *guard) mayRun(now clock.Reading) bool {
	return g.phase == phaseServe && g.deadline.MayStart(now)
}

// stop asks it to end. What is left after the grace is killed.
func (e *errand) stop(g *guard, now clock.Reading) {
	if e.stopping {
		return
	}
	e.stopping, e.killAt = true, now.Boot+g.order.charge.Timing.StopGrace
	if e.runs() {
		g.drop(e.launch)
		signalGroup(e.launch.pid, unix.SIGTERM)
		signalGroup(e.launch.pid, unix.SIGCONT)
	}
}

func (e *errand) runs() bool { return e.launch != nil && !e.ended }

// exited takes note of a child's end.
func (e *errand) exited(g *guard, pid int, ws unix.WaitStatus) {
	if !e.runs() || e.launch.pid != pid {
		return
	}
	g.watchBarriers() // what the stage told came before its end
	g.drop(e.launch)
	if e.launch.failed == late && !e.stopping {
		e.launch = nil // the lease was too short just then; the next renewal lets it start
		return
	}
	e.ended, e.status, e.took = true, ws, g.clock.Now().Boot-e.began
}

// finish ends what the job has left behind, takes the rest of its output and tells the node. It looks twice: a process that
// becomes another program has no environment for a moment, and so no mark.
func (e *errand) finish(g *guard, now clock.Reading) {
	if left := g.killMarked(e.mark()); left > 0 || !e.looked && !g.childless {
		e.looked = left == 0
		return
	}
	g.readTaps()
	open := slices.ContainsFunc(e.taps, func(t *tap) bool { return t.fd >= 0 })
	if open && g.phase < phaseEnding && now.Boot < e.began+e.took+outputPatience {
		return
	}
	o := Outcome{Code: -1, Limited: e.limited}
	why := e.launch.failed
	switch {
	case why != "":
	case e.status.Exited():
		o.Code = e.status.ExitStatus()
	default:
		o.Signal = e.status.Signal()
	}
	if e.stopping && !e.limited {
		why = cut
	}
	e.tell(g, o, why)
}

func (e *errand) tell(g *guard, o Outcome, why string) {
	e.told = true
	o.Took, o.Tail = e.took, e.tail
	g.out.must(&message{kind: kindJobEnded, id: e.id, tag: e.job.Name, text: why, result: o})
}

// due is the time until step has something to do.
func (e *errand) due(g *guard, now clock.Reading) time.Duration {
	switch {
	case e.ended:
		return killRound
	case e.launch == nil && g.mayRun(now):
		return 0
	case e.launch == nil: // a renewal or the end of a hook wakes us
	case e.stopping:
		return e.killAt - now.Boot
	case e.job.Limit > 0 && e.launch.over():
		return e.began + e.job.Limit - now.Boot
	}
	return time.Hour
}
