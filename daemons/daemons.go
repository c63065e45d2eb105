// Package daemons runs external programs so that none outlives its right to run.
//
// Each legion epoch, and each daemon of no legion, gets a guardian: the same binary started again, in a session of its
// own, that starts the programs, takes their output and restarts them. The guardian knows until when the lease holds and
// ends everything by itself when that time comes, when the node tells it to, and when the node's end of the control
// channel closes. Nothing needs the node to be alive: kill -9 and SIGSTOP of the node leave no orphan and no second copy.
//
// Importing this package is enough to make a process that was started as a guardian one: it never comes as far as main.
//
// Start starts a guardian and returns the node's handle on it; Supervisor does so for daemons of no legion; Runner runs
// commands once; Sweep ends what earlier lives of this node left behind. A Guardian owns its goroutines; all have ended when
// Down closes.
//
// Who kills whom. The guardian kills at D-K, where D is the end of the lease and K the kill time; the handle in the node
// does the same on its own (two killers, so that either may be stopped); a kernel timer kills a stopped guardian at
// D-K/2. With a guardian the kernel kills the pid namespace that its daemons live in. Where there is none (see Isolation),
// and of hooks, it kills the programs that the guardian itself forked and that kept their credentials. A guardian that is
// killed leaves its orphans to the node, which ends them before Down closes.
//
// Not covered, outside of a pid namespace: node and guardian both stopped or killed while a program that put itself into
// the background runs on (until the next Sweep); and, where no cgroup v2 can be written and the guardian itself was
// killed, a program that has both emptied its environment and begun a session of its own, away from its parent: nothing
// marks it any more.
package daemons

import (
	"strings"
	"time"

	"github.com/cohortd/cohort/daemons/internal/protocol"
)

// Exits are how often a daemon has ended, by how, as long as this program of the node has looked.
type Exits struct{ Good, Failed, Killed uint64 }

// record counts what has ended between two reports: whoever was started again had ended, and whoever rests has too.
func (e *Exits) record(before, after Status) {
	exitCount := func(s Status) int {
		if s.LastExit != "" && (s.State == Backoff || s.State == Stopped || s.State == Failed) {
			return s.Restarts + 1
		}
		return s.Restarts
	}
	n := uint64(max(exitCount(after)-exitCount(before), 0))
	switch {
	case after.LastExit == protocol.ExitSuccess:
		e.Good += n
	case strings.HasPrefix(after.LastExit, protocol.ExitSignalPrefix):
		e.Killed += n
	default:
		e.Failed += n
	}
}

// Status is one daemon as its guardian last told.
type Status struct {
	Name, Command string
	Legion        string
	Epoch         uint64
	State         State
	PID           int       // 0: none
	Isolated      bool      // in a pid namespace, where its pid is another one
	Since         time.Time // when State began
	Restarts      int
	Exits         Exits
	LastExit      string   // how it last ended: "exit status 1", "signal: killed"
	LastLines     []string // the end of its output
}
