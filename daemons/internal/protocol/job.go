package protocol

import (
	"fmt"
	"syscall"
	"time"
)

// Job describes a command that runs once. No process that it starts outlives the job, the node or, for a legion's job,
// the lease.
type Job struct {
	Name     string // labels its output in the log
	Command  string // interpreted like Daemon.Command
	Legion   string // if set, the job runs only while this node is that legion's lord
	ProcAttr ProcAttr
	Env      []string      // NAME=value entries that describe this run; they override those of ProcAttr
	Timeout  time.Duration // the job is stopped after this long; 0 means no timeout
	Linger   time.Duration // how long its other processes may run after exit code 0; set by the JobRunner

	// BackgroundTimeout, if positive, makes the job continue after exit code 0 while a process remains in its session.
	// A job without a Timeout is stopped this long after that exit. Linger begins when the session is empty.
	BackgroundTimeout time.Duration

	// RequireWorkDir makes the job fail if it cannot enter Spec.WorkDir. Otherwise it then keeps the guardian's directory.
	RequireWorkDir bool
}

// JobResult reports how a Job exited.
type JobResult struct {
	Code     int            // exit code; -1 if the job was killed by a signal or did not run
	Signal   syscall.Signal // the signal that killed it, if any
	TimedOut bool           // the job exceeded its timeout
	Overdue  []string       // names the background work that was running at the timeout
	Duration time.Duration
	Tail     []string // last lines of output
	Err      error    // why the job did not run or was interrupted
}

// String describes the result for logs, for example "exit status 1".
func (r JobResult) String() string {
	how := fmt.Sprintf("exit status %d", r.Code)
	switch {
	case r.Err != nil:
		return r.Err.Error()
	case r.Signal != 0:
		how = DescribeSignal(r.Signal)
	}
	if r.TimedOut {
		how += " (timed out)"
	}
	return how
}

// JobInterrupted is the Text of a KindJobExited message for a job that the guardian stopped before it completed.
const JobInterrupted = "cut"

// JobNotStarted is the Text of a KindJobExited message for a legion's job that was canceled before it started.
const JobNotStarted = "not begun"
