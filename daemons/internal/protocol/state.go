package protocol

import "syscall"

// State is the lifecycle state of a daemon.
type State uint8

// Values of State. They are part of the wire format.
const (
	Waiting  State = iota // waiting for the lord hooks, or for enough remaining lease
	Backoff               // exited; waiting for the restart delay
	Starting              // forked, but not yet executed or not yet daemonized
	Running
	Stopping
	Stopped
	Failed // its guardian died
)

var stateNames = [...]string{"waiting", "backoff", "starting", "running", "stopping", "stopped", "failed"}

// String returns the name of the state in lower case.
func (s State) String() string {
	if int(s) < len(stateNames) {
		return stateNames[s]
	}
	return "unknown"
}

// MarshalText encodes the state as its name.
func (s State) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// Values of DaemonReport.LastExit that the node interprets. They follow the format of os.ProcessState.
const (
	ExitSignalPrefix = "signal: "
	ExitSuccess      = "exit status 0"
)

// FilterAdvice explains an exit by SIGSYS. The guardian and the exec helper make optional system calls, such as mount and
// setpriority, and continue after an error.
const FilterAdvice = "SIGSYS comes from a system call filter, which also applies to the calls with which cohort starts a program; " +
	"add SystemCallErrorNumber=EPERM to the systemd unit"

// DescribeSignal describes the exit of a process that sig has killed.
func DescribeSignal(sig syscall.Signal) string {
	if sig == syscall.SIGSYS {
		return ExitSignalPrefix + sig.String() + " (" + FilterAdvice + ")"
	}
	return ExitSignalPrefix + sig.String()
}

// TailLines is the number of recent output lines in a daemon's status and in a job's result.
const TailLines = 20
