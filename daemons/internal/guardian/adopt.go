package guardian

import (
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// familyRefreshInterval is how often the guardian looks for new workers of a daemon that it did not start.
const familyRefreshInterval = time.Second

// handleRunningCopy checks whether the pidfile names a copy of the daemon that the guardian did not start, and reports
// whether it does. It adopts a confirmed copy. If the process only may be a copy, the start fails and is retried.
func (r *daemonRunner) handleRunningCopy(g *guardianProcess, now clock.Reading) bool {
	var p proc.Process
	var identity proc.Identity
	offMainThread(func() {
		p, identity = proc.Identify(r.spec.Pidfile, r.spec.Command, r.spec.ProcAttr.Dir, r.spec.ProcAttr.Credential, ProcessName)
	})
	if identity == proc.Absent || identity == proc.Unrelated || proc.IsDescendant(p, g.self) {
		return false
	}

	if identity != proc.Confirmed {
		g.sendLog(r.spec.Name, fmt.Sprintf("not starting the daemon: %s names process %d, which may be a running copy but cannot be adopted; "+
			"stop that process, or remove the file if it is stale", r.spec.Pidfile, p.PID), true)
		r.backOff(g, now, "may already be running")
		return true
	}

	fd, err := p.OpenPidfd()
	if err != nil {
		r.backOff(g, now, "cannot adopt running copy: "+err.Error())
		return true
	}

	r.track(g, p)
	r.starts++
	r.child = nil
	r.pid = p.PID
	r.pidfd = fd
	r.sessions = nil
	r.isolated = false
	r.dir = ""
	r.startedAt = now.Boot
	r.nextPoll = now.Boot + familyRefreshInterval
	r.setState(protocol.Running)
	g.sendLog(r.spec.Name, fmt.Sprintf("adopted process %d, which was already running; it stops with the node", p.PID), false)
	return true
}

// track makes the guardian responsible for p, which is not its descendant. It also records p on disk, so that the node
// can kill it if the guardian dies.
func (r *daemonRunner) track(g *guardianProcess, p proc.Process) {
	r.external.Add(p)
	g.enforcer.adopt(p)
	g.adopted = true
	if err := proc.RecordAdopted(proc.AdoptedPath(g.assignment.StateFile), p); err != nil {
		g.sendLog(r.spec.Name, "failed to record adopted process; it would survive a crash of the guardian: "+err.Error(), true)
	}
}

// signalExternal sends sig to the live processes of all adopted daemons, and returns their number.
func (g *guardianProcess) signalExternal(sig unix.Signal) (count int) {
	for _, runner := range g.daemons {
		count += runner.external.Signal(sig)
	}
	return count
}

// removeAdoptedList removes the record that track wrote. All adopted processes must have exited.
func (g *guardianProcess) removeAdoptedList() {
	if g.adopted {
		os.Remove(proc.AdoptedPath(g.assignment.StateFile)) // a leftover list names no live process
	}
}
