package guardian

import (
	"strings"
	"time"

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
	return strings.Join(proc.Names(proc.Descendants(g.self)), ", ")
}
