package daemons

import (
	"fmt"
	"os"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/proc"
)

// reachableUsers returns the users that the daemons and hooks of the guardian can become, or nil for all users.
func (g *Guardian) reachableUsers() []uint32 {
	var configured []uint32
	for _, d := range g.spec.Daemons {
		if c := d.ProcAttr.Credential; c != nil {
			configured = append(configured, c.Uid)
		}
	}
	return proc.ReachableUsers(g.process.Pid, configured)
}

// canSignal reports whether the guardian can signal a program with the credential c, which may be nil. The capabilities
// are read from the guardian process, because exec may change them. A guardian without CAP_SETUID passes, because it cannot
// start such a program at all.
func (g *Guardian) canSignal(c *syscall.Credential) bool {
	if c == nil || int(c.Uid) == os.Geteuid() {
		return true
	}
	return proc.HasCapability(g.tree.PID, unix.CAP_KILL) || !proc.HasCapability(g.tree.PID, unix.CAP_SETUID)
}

// checkCanKill verifies that the guardian can kill daemons that run as another user. If it cannot, that is an error for
// a legion's daemon and a warning otherwise.
func (g *Guardian) checkCanKill() error {
	if g.cgroup.CanKill() {
		return nil
	}
	if mode, _ := g.spec.Isolation(); mode != IsolateOff && proc.HasCapability(g.process.Pid, unix.CAP_SYS_ADMIN) {
		return nil // the daemon is killed with its PID namespace
	}

	for _, d := range g.spec.Daemons {
		if g.canSignal(d.ProcAttr.Credential) {
			continue
		}
		err := fmt.Errorf("daemon %s runs as user %d, whose processes cohort cannot kill: add CAP_KILL or provide a writable cgroup v2",
			d.Name, d.ProcAttr.Credential.Uid)
		if g.spec.Legion != "" { // it would overlap with the next lord's copy
			return err
		}
		g.log.Warn("a daemon may outlive the node", "err", err)
	}
	return nil
}

// addJobUser ensures that the guardian, the node and a sweep can each kill the job j. Call it before the job is submitted.
//
// Only CAP_KILL permits another user here: a job runs outside the PID namespace, and the cgroup cannot stop one job alone.
func (g *Guardian) addJobUser(j Job) error {
	c := j.ProcAttr.Credential
	if c == nil {
		return nil
	}
	if !g.canSignal(c) {
		return fmt.Errorf("job %s runs as user %d, whose processes cohort cannot kill: add CAP_KILL", j.Name, c.Uid)
	}

	g.usersMu.Lock()
	defer g.usersMu.Unlock()
	if g.usersFinal || g.users == nil || slices.Contains(g.users, c.Uid) {
		return nil
	}

	users := proc.ReachableUsers(g.tree.PID, append(slices.Clone(g.users), c.Uid))
	if err := g.saveUsers(users); err != nil {
		return fmt.Errorf("record the user of job %s: %w", j.Name, err)
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	g.users = users
	return nil
}

// saveUsers replaces the users in the state file, if there is one.
func (g *Guardian) saveUsers(users []uint32) error {
	if g.stateFile == "" {
		return nil
	}
	file, err := readStateFile(g.stateFile)
	if err != nil {
		return err
	}
	file.Users = users
	return file.write(g.stateFile)
}

// finalizeUsers keeps addJobUser from writing the state file again. Call it once the guardian has exited.
func (g *Guardian) finalizeUsers() {
	g.usersMu.Lock()
	defer g.usersMu.Unlock()
	g.usersFinal = true
}
