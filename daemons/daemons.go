// Package daemons supervises external programs so that none outlives its node or the lease that allows it to run. It
// exists for cohort's own use and carries no compatibility promise.
//
// Each legion epoch, and each daemon that belongs to no legion, gets a guardian: a watchdog process that starts the
// programs, collects their output and restarts them. The guardian is the cohort binary, re-executed in its own session.
// It knows when the lease expires, and stops everything when that time approaches, when the node requests it, or when
// the node's end of the control socket closes. None of this needs the node to be alive, so SIGKILL or SIGSTOP of the
// node leaves neither an orphan nor a second copy of a singleton daemon.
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
// # Limitations
//
// Two cases are not covered outside a PID namespace:
//   - If the node and the guardian are both paused or killed, a program that daemonized itself keeps running until the
//     next Sweep.
//   - If the guardian is killed and no cgroup v2 is writable, a program that has cleared its environment, started its
//     own session and left its parent may carry nothing that identifies it.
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
