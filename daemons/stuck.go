package daemons

import (
	"maps"
	"path/filepath"
	"slices"
	"sync"

	"github.com/cohortd/cohort/daemons/internal/proc"
)

// StuckAfter is how long a process must survive SIGKILL to count as stuck.
const StuckAfter = proc.StuckAfter

// stuckProcesses has the names of the stuck processes that a Guardian or a sweep is waiting for, by the path of their
// guardian's state file. It is shared, because guardians have many owners: legions, the Supervisor, each JobRunner and
// other guardians.
var stuckProcesses = struct {
	sync.Mutex
	names map[string][]string
}{names: map[string][]string{}}

// StuckProcesses returns a name such as "nginx (pid 12)" for each process that is still alive StuckAfter after SIGKILL, and
// whose guardian has its state file in stateDir. It does not block.
func StuckProcesses(stateDir string) (names []string) {
	stuckProcesses.Lock()
	all := maps.Clone(stuckProcesses.names)
	stuckProcesses.Unlock()

	dir, _ := filepath.Abs(stateDir) // an empty path matches no file
	for stateFile, stuck := range all {
		if filepath.Dir(stateFile) == dir {
			names = append(names, stuck...)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// setStuck replaces the names of the stuck processes of one guardian.
func setStuck(stateFile string, names []string) {
	stuckProcesses.Lock()
	defer stuckProcesses.Unlock()
	if len(names) == 0 {
		delete(stuckProcesses.names, stateFile)
		return
	}
	stuckProcesses.names[stateFile] = names
}
