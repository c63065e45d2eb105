package guardian

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// This file keeps the untagged workers of a legion's crashed daemon from running beside its successor.
//
// The worker of "su - app -c worker" has no tag and a session of its own, so once su has exited, nothing shows which
// program started it. If it became an orphan at the exit of a daemon, it is most likely that daemon's. It could still be
// a task of another program, or a database that one needs, so the guardian does not kill it. The restart of the daemon
// waits for it instead. If it outlasts that wait, the guardian ends the epoch, and the next epoch starts all programs again.
//
// The kernel does not report when a process becomes an orphan. The guardian therefore polls the sessions of its orphans,
// and ignores those that it has seen well before the exit.

// orphanSession describes a session that contains an orphan.
type orphanSession struct {
	seenAt time.Duration // of the first poll that found it, on CLOCK_BOOTTIME
	tag    string        // of the daemon from which its leader then descended, if any
}

// exitWindow returns how long before the exit of a daemon a process may become an orphan at that exit. A crashed master
// leaves its workers first, and su and the shell exit after it. The window is shorter early in a run, when the other
// programs of the epoch may be detaching their own processes.
func exitWindow(uptime time.Duration) time.Duration {
	return min(max(uptime/8, 100*time.Millisecond), 500*time.Millisecond)
}

// watchesOrphans reports whether an orphan can belong to a legion's daemon as well as to another program.
func (g *guardianProcess) watchesOrphans() bool {
	return g.phase == phaseRunning && g.assignment.Spec.Legion != "" && len(g.daemons) > 0 && g.owners.several
}

// untilOrphanPoll returns the time until the next call of pollOrphans is due.
func (g *guardianProcess) untilOrphanPoll(now clock.Reading) time.Duration {
	if !g.watchesOrphans() {
		return time.Hour
	}

	var lastStart time.Duration
	for _, runner := range g.daemons {
		lastStart = max(lastStart, runner.startedAt)
	}
	return g.owners.polledAt + exitWindow(g.owners.polledAt-lastStart) - now.Boot
}

// pollOrphans updates owners.sessions. No program can block it.
func (g *guardianProcess) pollOrphans(now clock.Reading) {
	o := &g.owners
	if o.sessions == nil {
		o.sessions = map[int]orphanSession{}
	}
	o.polledAt = now.Boot

	current := proc.ChildSessions(g.reapers())
	maps.DeleteFunc(o.sessions, func(id int, _ orphanSession) bool { return !current[id] })
	for id := range current {
		if _, known := o.sessions[id]; !known {
			o.sessions[id] = orphanSession{seenAt: now.Boot, tag: g.daemonAbove(id)}
		}
	}
}

// daemonAbove returns the tag of the daemon whose main process is an ancestor of pid, or "". That identifies the workers
// of a master that has died long before its wrapper: after SIGTERM, su waits for two seconds.
func (g *guardianProcess) daemonAbove(pid int) string {
	ancestors := proc.Ancestors(pid)
	for _, runner := range g.daemons {
		if slices.Contains(ancestors, runner.pid) {
			return runner.tag()
		}
	}
	return ""
}

// orphanWait delays the restart of a daemon until the orphans of its last exit are gone. The zero value delays nothing.
//
// An orphan can detach a worker before it exits, so a second round waits for the orphans that have appeared during the
// first. There is no third, because the tasks of another program could then delay the restart forever.
type orphanWait struct {
	sessions  []int         // of the orphans; one may fork and exit, but its child stays in the session
	exitBegan time.Duration // earlier orphans do not count; this and deadline are CLOCK_BOOTTIME readings
	limit     time.Duration // of each round
	deadline  time.Duration // of the current round
	lastRound bool
	logged    bool
}

// orphanPollInterval is how often a daemon checks whether the orphans that it waits for have exited.
const orphanPollInterval = 100 * time.Millisecond

func (w *orphanWait) isPending() bool { return len(w.sessions) > 0 }

// beginRound waits for those of the orphans that have appeared since the exit began.
func (w *orphanWait) beginRound(g *guardianProcess, now clock.Reading, orphans []proc.Process) {
	w.deadline = now.Boot + w.limit
	w.sessions = nil
	for _, p := range orphans {
		session, seen := g.owners.sessions[p.Session]
		if !seen || session.seenAt > w.exitBegan {
			w.sessions = append(w.sessions, p.Session)
		}
	}
}

// remaining returns the orphans that still delay the restart. It ends a round when there are none.
func (w *orphanWait) remaining(g *guardianProcess, now clock.Reading) []proc.Process {
	orphans := g.untaggedOrphans(now)
	isAwaited := func(p proc.Process) bool { return slices.Contains(w.sessions, p.Session) }

	if !slices.ContainsFunc(orphans, isAwaited) {
		// An orphan that has exited during the scan may have left a child, which only a new scan shows.
		g.lastScan = processScan{}
		orphans = g.untaggedOrphans(now)
	}
	if !slices.ContainsFunc(orphans, isAwaited) && !w.lastRound {
		w.lastRound = true
		w.beginRound(g, now, orphans)
	}

	left := slices.DeleteFunc(orphans, func(p proc.Process) bool { return !isAwaited(p) })
	if len(left) == 0 {
		*w = orphanWait{}
	}
	return left
}

// noteOrphans begins the wait for the untagged processes that have become orphans at the unplanned exit of a legion's daemon.
// After a success they may be finishing its work. After a failure, the service is down for as long as they run.
func (r *daemonRunner) noteOrphans(g *guardianProcess, now clock.Reading) {
	if g.phase != phaseRunning || g.assignment.Spec.Legion == "" {
		return
	}

	r.orphans = orphanWait{
		exitBegan: max(r.startedAt, now.Boot-exitWindow(now.Boot-r.startedAt)),
		limit:     protocol.ShortStopGrace,
	}
	if r.lastExit == protocol.ExitSuccess {
		r.orphans.limit = min(r.spec.PlannedGrace(), g.assignment.Spec.Timing.StopGrace)
	}

	r.orphans.beginRound(g, now, g.untaggedOrphans(now))
	r.nextPoll = now.Boot + orphanPollInterval
}

// stepOrphans advances the pending wait for orphans. It ends the epoch if one outlasts both the wait and the restart delay.
func (r *daemonRunner) stepOrphans(g *guardianProcess, now clock.Reading) {
	if now.Boot < r.nextPoll {
		return
	}
	r.nextPoll = now.Boot + orphanPollInterval

	left := r.orphans.remaining(g, now)
	switch {
	case len(left) == 0, now.Boot < r.until:
	case now.Boot >= r.orphans.deadline:
		g.sendLog(r.spec.Name, "ending the epoch, because the daemon has exited and left processes whose program is unknown: "+
			strings.Join(proc.Names(left), ", "), true)

		// The stop is graceful, also for the orphans; see stopLeftovers. The node keeps the first reason that it receives.
		g.out.push(&protocol.Message{Kind: protocol.KindShuttingDown, Reason: deadline.Orphans})
		g.beginShutdown(deadline.Stop, 0)
	case !r.orphans.logged:
		r.orphans.logged = true
		g.sendLog(r.spec.Name, "delaying the restart until processes whose program is unknown have exited: "+
			strings.Join(proc.Names(left), ", "), false)
	}
}
