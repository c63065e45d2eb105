package daemons

import (
	"fmt"
	"slices"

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

// addJobUser ensures that the node and a sweep can each find the job j. Call it before the job is submitted.
func (g *Guardian) addJobUser(j Job) error {
	c := j.ProcAttr.Credential
	if c == nil {
		return nil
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
