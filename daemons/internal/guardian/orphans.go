package guardian

import (
	"maps"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// This file keeps the untagged workers of a legion's crashed daemon from running beside its successor.
//
// The worker of "su - app -c worker" has no tag and a session of its own, so once su has exited, nothing shows which
// program started it. If it became an orphan at the exit of a daemon, it is most likely that daemon's. It could still be
// a database that another program needs, so the guardian does not just kill it. It ends the epoch, and the next epoch
// starts all programs again.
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

// noteOrphans records the untagged processes that have become orphans at the unplanned exit of a legion's daemon.
func (r *daemonRunner) noteOrphans(g *guardianProcess, now clock.Reading) {
	if g.phase != phaseRunning || g.assignment.Spec.Legion == "" {
		return
	}

	exitBegan := max(r.startedAt, now.Boot-exitWindow(now.Boot-r.startedAt))
	r.orphans = slices.DeleteFunc(g.untaggedOrphans(now), func(p proc.Process) bool {
		session, seen := g.owners.sessions[p.Session]
		return seen && session.seenAt <= exitBegan
	})
}

// checkOrphans reports whether the daemon may start. If an orphan of its last exit is still running, it ends the epoch
// instead. A worker that exits when it loses its master has had the restart delay for that.
func (r *daemonRunner) checkOrphans(g *guardianProcess, now clock.Reading) (mayStart bool) {
	if g.assignment.Spec.Legion == "" {
		return true
	}

	var left []proc.Process
	if len(r.orphans) > 0 {
		left = slices.DeleteFunc(g.untaggedOrphans(now), func(p proc.Process) bool {
			isRelated := func(orphan proc.Process) bool { return orphan.Session == p.Session } // it may have forked and exited
			return !containsProcess(r.orphans, p) && !slices.ContainsFunc(r.orphans, isRelated)
		})
	}
	r.orphans = nil

	if len(left) == 0 {
		g.pollOrphans(now) // no orphan that exists now is from the new run
		return true
	}

	g.sendLog(r.spec.Name, "ending the epoch, because the daemon has exited and left processes without tags: "+
		strings.Join(proc.Names(left), ", "), true)

	// The other programs have not failed, so they stop gracefully. The node keeps the first reason that it receives.
	g.out.push(&protocol.Message{Kind: protocol.KindShuttingDown, Reason: deadline.Orphans})
	g.beginShutdown(deadline.Stop, 0)

	// Like the tagged workers of a crashed daemon, the orphans get no grace, which would delay the next epoch.
	for _, p := range left {
		proc.KillDescendants(p.PID)
		p.Signal(unix.SIGKILL) // the process may have exited
	}
	return false
}
