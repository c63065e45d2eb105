// Package protocol defines the types and messages that the node and its guardian processes exchange.
package protocol

import (
	"errors"
	"syscall"
	"time"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/internal/clock"
)

// Timing is the times of one grant. A guardian never uses the numbers of an ini.
type Timing = deadline.Timing

// Charge is what one guardian is to run.
type Charge struct {
	Legion      string // empty: of no legion
	Epoch       uint64 // the fencing token
	Node        string
	Boot        uint64 // of the node's process, kept for Sweep
	Daemons     []Daemon
	LordHooks   []string // run before the daemons, in order; a failing one ends the epoch
	UnlordHooks []string // run once when the daemons are gone
	HookTimeout time.Duration
	Timing      Timing
	Since       clock.Reading // when the renewal was sent that the lease counts from
	Forever     bool          // no deadline
	Ticket      []byte        // sent to the voters when the node is dead and everything is down
	Voters      []string      // their addresses
	StateDir    string        // where Sweep will look; empty: nothing is noted
	Env         []string      // of the programs; nil: this process's
}

// End is how a guardian ended.
type End struct {
	HookFailed bool // a lord hook failed or took too long
	Undone     bool // no lord hook's work is left: the unlord hooks ran well, or there was nothing to undo
}

// Defaults of a Charge and of a Daemon.
const (
	DefaultGrace       = 500 * time.Millisecond
	DefaultStopGrace   = 10 * time.Second
	DefaultHookTimeout = 30 * time.Second
	DefaultFreq        = 10
)

// Daemon is one external program that is kept running.
type Daemon struct {
	Name       string         // tag of its log lines, from its command when the ini gives none
	Command    string         // run by /bin/sh -c, or directly when no character in it needs a shell
	Legion     string         // empty: on every node; else only where this legion's lord is
	Pidfile    string         // smart: the program puts itself into the background and writes this file
	Freq       int            // smart: checks, one a second, until a missing pid counts as a failed start; 10
	StopSignal syscall.Signal // SIGTERM
	StopGrace  time.Duration  // StopSignal to SIGKILL; 10 s
	Isolate    Isolation
	Manner     Manner
	Touch      []string // of no legion: files; when one is touched a new process takes its place
	Vital      bool     // of no legion: when it ends by itself the node is to stop; see Supervisor.Lost
	Group      string   // daemons of one group do the same, and are exchanged one after the other; empty: it stands alone
	Where      string   // file:line, for messages
}

// Isolation says whether daemons live in a pid namespace of their own. It does not reach hooks: they signal what runs
// on the machine.
type Isolation uint8

// The three answers.
const (
	IsolateAuto Isolation = iota // where it is allowed and no daemon of the guardian has a pidfile
	IsolateOff
	IsolateOn // Start fails where it is not allowed
)

var isolationNames = [...]string{"auto", "off", "on"}

// String is the answer's name.
func (i Isolation) String() string {
	if int(i) < len(isolationNames) {
		return isolationNames[i]
	}
	return "unknown"
}

// Isolation is what the daemons of a charge ask for together: they share one namespace. A pid that is written inside
// means another process outside, so whoever uses pidfiles stays out.
func (c *Charge) Isolation() (Isolation, error) {
	on, off := false, false
	for _, d := range c.Daemons {
		on = on || d.Isolate == IsolateOn
		off = off || d.Isolate == IsolateOff || d.Pidfile != ""
	}
	switch {
	case on && off:
		return IsolateOff, errors.New("a daemon with a pidfile cannot be in a pid namespace, and one beside it must be")
	case on:
		return IsolateOn, nil
	case off:
		return IsolateOff, nil
	}
	return IsolateAuto, nil
}

const EnvEpoch = "COHORT_EPOCH"

const EnvLegion = "COHORT_LEGION"

const EnvNode = "COHORT_NODE"
