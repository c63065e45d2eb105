package protocol

import (
	"fmt"
	"syscall"
	"time"
)

// Job is a command that runs once. Nothing that it has started outlives it, the node, or for one of a legion the lordship.
type Job struct {
	Name    string        // tag of its log lines
	Command string        // as Daemon.Command
	Legion  string        // empty: on this node; else it may run only while this node is the legion's lord, and is ended with its lease
	Env     []string      // NAME=value, added
	Limit   time.Duration // after it the command is stopped as a daemon is; 0: none
}

// Outcome is how a job ended.
type Outcome struct {
	Code    int            // exit code; -1 when a signal ended it or it did not run
	Signal  syscall.Signal // that ended it
	Limited bool           // it ran into its Limit
	Took    time.Duration
	Tail    []string // its last lines
	Err     error    // why it did not run, or was not left to end
}

// String says how it ended, in words.
func (o Outcome) String() string {
	how := fmt.Sprintf("exit status %d", o.Code)
	switch {
	case o.Err != nil:
		return o.Err.Error()
	case o.Signal != 0:
		how = "signal: " + o.Signal.String()
	}
	if o.Limited {
		how += ", after its time was up"
	}
	return how
}

// JobInterrupted is what the guardian tells of a job that it ended before the job's own end.
const JobInterrupted = "cut"

// JobNotStarted is what it tells of a legion's job that it was to end before it had started it.
const JobNotStarted = "not begun"
