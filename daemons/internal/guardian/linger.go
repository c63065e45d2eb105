package guardian

import (
	"fmt"
	"os"
	"strings"
	"time"
	"unicode"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/proc"
)

// A shell can exit before the processes that complete its work, such as those of a process substitution. The guardian
// therefore lingers: it lets the remaining processes of a program or job finish before it stops them.
const (
	lingerAfterFailure = 2 * time.Second
	lingerPollInterval = 50 * time.Millisecond
)

// lingerTime returns how long the remaining processes may run after the main process has ended with status.
func lingerTime(status unix.WaitStatus, limit time.Duration) time.Duration {
	switch {
	case !status.Exited():
		return 0
	case status.ExitStatus() != 0:
		return min(limit, lingerAfterFailure)
	}
	return limit
}

// describeDescendants names the guardian's live descendants, as in "nginx (pid 12), gzip (pid 15)".
func (g *guardianProcess) describeDescendants() string {
	return strings.Join(nameProcesses(proc.Descendants(g.self)), ", ")
}

// nameProcesses returns a name such as "nginx (pid 12)" for the first live processes. It omits their arguments, which may
// contain secrets.
func nameProcesses(all []proc.Process) (names []string) {
	const maxNamed = 10
	printable := func(r rune) rune { // a process chooses its own name
		if unicode.IsPrint(r) {
			return r
		}
		return -1
	}

	for _, p := range all {
		if len(names) == maxNamed {
			return append(names, "and more")
		}
		if name, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", p.PID)); err == nil && !p.IsZombie() {
			names = append(names, fmt.Sprintf("%s (pid %d)", strings.Map(printable, string(name)), p.PID))
		}
	}
	return names
}
