package protocol

// State is where a daemon stands.
type State uint8

// The states of a daemon.
const (
	Waiting  State = iota // for the lord hooks before it, or for a lease that is long enough
	Backoff               // it ended, and is not to be started again yet
	Starting              // not yet in its program, or not yet in the background
	Running
	Stopping
	Stopped
	Failed // its guardian was lost
)

var stateNames = [...]string{"waiting", "backoff", "starting", "running", "stopping", "stopped", "failed"}

// String is the state's name.
func (s State) String() string {
	if int(s) < len(stateNames) {
		return stateNames[s]
	}
	return "unknown"
}

// MarshalText is the state's name, for JSON.
func (s State) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// formatWaitStatus says how a process ended, in the words of os.ProcessState.
// What formatWaitStatus begins with, and what it is when all is well.
const (
	ExitSignalPrefix = "signal: "
	ExitSuccess      = "exit status 0"
)

// TailLines is how many lines of output a Status shows.
const TailLines = 20
