// Package protocol defines what the node and its guardian processes share: the description of what to run, the messages
// on the control socket and their encoding, and the defaults that both sides apply.
package protocol

import (
	"errors"
	"syscall"
	"time"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/vip"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// Timing holds the durations of one lease. A guardian uses those of its grant, never those of the configuration file.
type Timing = deadline.Timing

// Spec describes what one guardian runs: the daemons, hooks and lease of one epoch.
type Spec struct {
	Legion      string // empty for daemons and jobs without a legion
	Epoch       uint64 // the fencing token
	Node        string
	Incarnation uint64 // identifies this start of the node; recorded for Sweep
	Daemons     []Daemon
	Program     Program       // instead of daemons and hooks
	VIPs        []vip.Address // floating IPs, held from before the lord hooks until the daemons have exited
	LordHooks   []string      // run in order before the daemons; a failure ends the epoch
	UnlordHooks []string      // run after the daemons have exited; those that fail are retried until the cleanup time ends
	HookTimeout time.Duration
	Timing      Timing
	Since       clock.Reading // when the renewal that the lease counts from was sent
	Forever     bool          // there is no lease, and so no deadline
	Ticket      []byte        // release ticket, sent to the voters after the node has died and all processes have exited
	Voters      []string      // addresses of the voters
	StateDir    string        // directory for the state file; if empty, none is written
	Env         []string      // environment of the programs; nil means the node's
	Inherited   string        // digest of the configured settings that the programs inherit from the node

	// WorkDir is an absolute path, often a link to the current release, that lord hooks and jobs enter each time they start.
	// If it is empty, they inherit the node's directory.
	WorkDir string
	// EpochDir is the directory in which the epoch began, without links. Start sets it. The guardian runs there, so the
	// unlord hooks come from the release whose lord hooks they revert. They enter WorkDir once EpochDir is deleted.
	EpochDir string
}

// GuardianResult reports whether the hooks succeeded, after a guardian has shut down.
type GuardianResult struct {
	HookFailed bool // a lord hook failed or timed out
	Undone     bool // the lord hooks' effects were reverted: the unlord hooks succeeded or were not needed, and no floating IP is left
}

// Defaults for zero fields of Spec and Daemon.
const (
	DefaultGrace       = 500 * time.Millisecond
	DefaultStopGrace   = 10 * time.Second
	DefaultHookTimeout = 30 * time.Second
	DefaultFreq        = 10
)

// AutoStopGrace is the Daemon.StopGrace of a daemon whose configuration sets none. The daemon gets PlannedStopGrace to
// finish its work, but only ShortStopGrace after a failed health check, because it may be hung and its replacement waits.
const AutoStopGrace time.Duration = -1

// The grace periods between which AutoStopGrace chooses.
const (
	PlannedStopGrace = 30 * time.Second
	ShortStopGrace   = 3 * time.Second // as in uWSGI's core/daemons.c
)

// Daemon describes an external program that a guardian keeps running.
type Daemon struct {
	Name       string         // labels its output in the log; defaults to the command
	Named      bool           // Name was configured, not derived from the command
	Command    string         // run by /bin/sh -c, or directly if it contains no shell syntax
	Legion     string         // if set, the daemon runs only on that legion's lord; otherwise on every node
	Pidfile    string         // if set, the program daemonizes itself and writes its PID here (uWSGI's smart daemon)
	Freq       int            // seconds to wait for Pidfile before the start counts as failed; default 10
	StopSignal syscall.Signal // default SIGTERM
	StopGrace  time.Duration  // time from StopSignal to SIGKILL, or AutoStopGrace; default 10s
	Isolate    Isolation
	ProcAttr   ProcAttr
	Touch      []string // files whose change restarts the daemon; only without Legion
	Required   bool     // the node shuts down if the daemon exits; only without Legion
	Group      string   // interchangeable daemons share a group and are restarted one at a time
	Where      string   // file:line in the configuration, for messages
}

// PlannedGrace returns the time from the stop signal to SIGKILL in a planned stop of d.
func (d Daemon) PlannedGrace() time.Duration {
	if d.StopGrace == AutoStopGrace {
		return PlannedStopGrace
	}
	return d.StopGrace
}

// UrgentGrace is like PlannedGrace, for a stop that ends a fault.
func (d Daemon) UrgentGrace() time.Duration {
	if d.StopGrace == AutoStopGrace {
		return ShortStopGrace
	}
	return d.StopGrace
}

// Isolation selects whether daemons run in their own PID namespace. It does not apply to hooks, which often signal
// other processes on the machine.
type Isolation uint8

// Values of Isolation.
const (
	IsolateAuto Isolation = iota // isolate if permitted and no daemon of the guardian has a pidfile
	IsolateOff
	IsolateOn // starting the guardian fails if isolation is not permitted
)

var isolationNames = [...]string{"auto", "off", "on"}

// String returns "auto", "off" or "on".
func (i Isolation) String() string {
	if int(i) < len(isolationNames) {
		return isolationNames[i]
	}
	return "unknown"
}

// Isolation combines the settings of all daemons in s, which share one namespace. A daemon with a pidfile turns
// isolation off, because a PID written inside a namespace denotes a different process outside. It returns an error if
// the settings conflict.
func (s *Spec) Isolation() (Isolation, error) {
	on, off := false, false
	for _, d := range s.Daemons {
		on = on || d.Isolate == IsolateOn
		off = off || d.Isolate == IsolateOff || d.Pidfile != ""
	}

	switch {
	case on && off:
		return IsolateOff, errors.New("one daemon requires a PID namespace, but a daemon under the same guardian has a pidfile or disables it")
	case on:
		return IsolateOn, nil
	case off:
		return IsolateOff, nil
	}
	return IsolateAuto, nil
}

// Environment variables that the guardian sets for its programs.
const (
	EnvEpoch  = "COHORT_EPOCH"
	EnvLegion = "COHORT_LEGION"
	EnvNode   = "COHORT_NODE"
)
