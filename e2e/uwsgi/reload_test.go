//go:build integration

package uwsgi

import (
	"fmt"
	"os"
	"syscall"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

// hangUpWithExec starts a reload that uses execve, by first adding an option that cannot be swapped.
func hangUpWithExec(p *harness.Node) {
	c := p.Cluster
	c.T.Helper()
	ini, err := os.ReadFile(c.File)
	if err != nil {
		c.T.Fatal(err)
	}

	// An earlier reload may be reading the file.
	harness.WriteFile(c.T, c.File+".new", fmt.Sprintf("%s\nalarm = unused%d log:\n", ini, len(ini)))
	if err := os.Rename(c.File+".new", c.File); err != nil {
		c.T.Fatal(err)
	}
	p.Signal(syscall.SIGHUP)
}
