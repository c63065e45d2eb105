// Package daemons supervises external programs so that none outlives its node or the lease that allows it to run. It
// exists for cohort's own use and carries no compatibility promise.
//
// A legion is a group of nodes of which only one, the lord, may run the legion's daemons. The lord holds a lease, and
// each grant of that lease is an epoch. Each epoch, and each daemon that belongs to no legion, gets a guardian: a
// watchdog process that starts the programs, collects their output and restarts them. The guardian is the cohort
// binary, re-executed in its own session. It knows when the lease expires, and stops everything when that time
// approaches, when the node requests it, or when the node's end of the control socket closes. None of this needs the
// node to be alive, so SIGKILL or SIGSTOP of the node leaves neither an orphan nor a second copy of a singleton daemon.
// When the daemons have exited, the guardian runs the unlord hooks, which are commands that undo what the lord has set
// up. If the node has died, it then sends a release ticket, a message that frees the lease before it expires.
//
// This package is the node's side. [Start] starts a guardian and returns a handle on it. [Supervisor] runs the daemons
// that belong to no legion, [JobRunner] runs one-off commands, and [Sweep] cleans up after previous runs of the node.
// The guardian process itself is in internal/guardian. Importing this package is enough to link it: a process that was
// started as a guardian runs from an init function and never reaches main.
//
// # Enforcing the deadline
//
// Let D be the expiry of the lease and K the kill time (Timing.Kill). The guardian kills its programs at D-K. The
// handle in the node independently does the same, so either process may be paused. At D-K/2 a kernel timer kills a
// paused guardian.
//
// When a guardian dies, the kernel kills the PID namespace in which its daemons run. For hooks, and for daemons without
// a namespace (see [Isolation]), the kernel kills only the guardian's direct children that kept their credentials. The
// remaining orphans are reparented to the node, which kills them before [Guardian.Down] is closed.
//
// # How processes are killed and found
//
// The mechanisms in the two tables below look redundant, and in an ordinary stop most of them are. Do not merge them,
// or remove one because another seems to do the same. Each covers a fault that the others do not, and the strongest
// ones, the PID namespace and the cgroup, are often unavailable in a container. The directories guardian and proc are
// in internal.
//
// The first table lists what kills a process:
//
//	MECHANISM                 RUNS IN    THE FAULT THAT ONLY IT COVERS
//
//	Event loop                guardian   The node dies, and the programs have no lease, so no deadline will kill
//	(guardian/phases.go)                 them. Under a lease, only the loop lets them stop cleanly, and sends the
//	                                     release ticket of a dead node.
//
//	Enforcer, a thread that   guardian   A program blocks the event loop, as with a pidfile on a hung volume,
//	kills at D-K                         while the node is dead or paused. The kill timer would miss the
//	(guardian/enforcer.go)               processes that do not die with the guardian.
//
//	The node's kill at D-K    node       The guardian is paused. The kill timer fires K/2 later, when half the
//	(monitor.go)                         safety margin is gone. A guardian without a lease has no timer, and the
//	                                     node kills it when a stop is overdue.
//
//	Kill timer, at D-K/2      kernel     The guardian is paused while the node is paused or dead. The timer kills
//	(guardian/killtimer.go)              only the guardian, and relies on the next two rows.
//
//	Parent-death signal       kernel     The guardian dies while the node is paused or dead. The signal kills the
//	(guardian/exechelper.go)             guardian's direct children, including the init of the PID namespace. It
//	                                     needs no privilege, but fork and a change of credentials clear it.
//
//	PID namespace             kernel     The same, for the descendants of a daemon, and for a daemon that has
//	(guardian/namespace.go)              changed its credentials. It needs CAP_SYS_ADMIN. It contains no hooks or
//	                                     jobs, and is not used if a daemon of the guardian has a pidfile.
//
//	Cleanup after a guardian  node       The guardian dies while the node keeps running, and leaves processes
//	(monitor.go)                         that are neither its direct children nor in a namespace.
//
//	cohort stop-post          systemd    The node and the guardian both die and leave such processes, and the
//	(service.go)                         node does not restart at once. It empties the service's cgroup.
//
//	Sweep, at startup         node       The same, without the packaged systemd unit. Only the sweep runs the
//	(sweep.go)                           unlord hooks that are left after both have died.
//
//	StrayWatcher              node       A copy of a singleton that no guardian started, such as one left by
//	(strays.go)                          uWSGI, runs on this node while another node is lord.
//
// The second lists how the processes to kill are found. A tag is a mark that each program inherits from its guardian,
// once in the variable COHORT_GUARDIAN and once as a huge value of RLIMIT_RTTIME. su and sudo can remove both.
//
//	MECHANISM                 RUNS IN    THE PROCESS THAT ONLY IT FINDS
//
//	Process group             guardian   A worker behind a shell that neither exits nor forwards the stop signal.
//	(guardian/stop.go)                   It would otherwise get no signal before SIGKILL.
//
//	Process tree, with the    guardian,  One that has detached and lost its tags, without a cgroup or a
//	guardian as subreaper     node       namespace. No process can leave the tree while the guardian lives, so
//	(proc/kill.go)                       ECHILD from wait proves that none is left.
//
//	The node as subreaper     node       An untagged orphan of a dead guardian, without a cgroup, that is still
//	(proc/tree.go)                       in a daemon's session. `cohort lock` starts no child after its guardian,
//	                                     so it recognizes the orphans in other sessions too.
//
//	cgroup                    kernel     An untagged orphan of a dead guardian, outside a namespace, that has its
//	(proc/cgroup.go)                     own session or whose node has died too. cgroup.kill also needs no scan
//	                                     of /proc, which a process can block. It needs a writable cgroup v2.
//
//	Environment tag           guardian,  One that has left its parent and its session, and has no rlimit tag
//	(proc/tag.go)             node       because a real RLIMIT_RTTIME is set. Either tag identifies its program
//	                                     for a restart, and its guardian once that has died.
//
//	Rlimit tag                guardian,  The same, if it has cleared or overwritten its environment, or if it
//	(proc/tag.go)             node       belongs to another user, whose environment cannot be read.
//
//	Sessions and earlier      guardian   An untagged process, as su creates, of one program that stops while the
//	scans                                others continue. The tree, the cgroup and the namespace are shared by
//	(guardian/owners.go)                 all programs of a guardian, and cannot tell them apart.
//
//	A delayed restart, then   guardian   An untagged process that became an orphan when a legion's daemon exited,
//	the end of the epoch                 and that another program could have started too.
//	(guardian/orphans.go)
//
//	Pidfile and the list of   guardian,  A daemon that was already running when its guardian started. It has no
//	adopted processes         node       tag, and is outside the guardian's tree, cgroup and namespace.
//	(proc/family.go)
//
//	State file                node       The guardians of a previous run. The file gives the sweep each one's
//	(statefile.go)                       PID, tag, cgroup and unlord hooks.
//
// docs/internals/guarantees.md names the tests of the resulting guarantees.
//
// # Limitations
//
// Two cases are not covered outside a PID namespace:
//   - If the node and the guardian are both paused or killed, a program that daemonized itself keeps running until the
//     node resumes, [EmptyService] runs, or the next Sweep does.
//   - If the guardian is killed and no cgroup v2 is writable, a program that has lost both tags, started its own
//     session and left its parent may carry nothing that identifies it.
package daemons

import (
	"strings"
	"time"

	"github.com/cohortd/cohort/daemons/internal/protocol"
)

// ExitCounts counts a daemon's exits by cause: exit code 0, another exit code, or a signal. The counts restart at zero
// after an upgrade.
type ExitCounts struct{ Succeeded, Failed, Killed uint64 }

// record counts the exits that happened between two status reports. Each restart implies one exit, and so does a state
// in which the daemon is no longer running.
func (e *ExitCounts) record(before, after Status) {
	exitCount := func(s Status) int {
		if s.LastExit != "" && (s.State == Backoff || s.State == Stopped || s.State == Failed) {
			return s.Restarts + 1
		}
		return s.Restarts
	}

	n := uint64(max(exitCount(after)-exitCount(before), 0))
	switch {
	case after.LastExit == protocol.ExitSuccess:
		e.Succeeded += n
	case strings.HasPrefix(after.LastExit, protocol.ExitSignalPrefix):
		e.Killed += n
	default:
		e.Failed += n
	}
}

// Status is the state of one daemon, as last reported by its guardian.
type Status struct {
	Name, Command string
	Legion        string
	Epoch         uint64
	State         State
	PID           int       // 0 if no process is running
	Isolated      bool      // runs in a PID namespace, where it sees a different PID
	NotIsolated   string    // why a legion's daemon, or its work, can outlive the node and its guardian; empty if it cannot
	Dir           string    // absolute path of the directory in which a running daemon began; empty if unknown
	Since         time.Time // when the daemon entered State
	Restarts      int
	Exits         ExitCounts
	LastExit      string   // for example "exit status 1" or "signal: killed"
	LastLines     []string // most recent lines of output

	// UnplannedExits counts the exits that cohort did not request, and the failed starts. It restarts at zero after an
	// upgrade. LastUptime is how long the daemon had run before the latest of them.
	UnplannedExits int
	LastUptime     time.Duration
}

// ExitedSuccessfully reports whether the daemon's last exit had code 0.
func (s Status) ExitedSuccessfully() bool { return s.LastExit == protocol.ExitSuccess }
