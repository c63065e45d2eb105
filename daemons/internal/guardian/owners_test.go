package guardian

import (
	"os"
	"testing"

	"github.com/cohortd/cohort/daemons/internal/proc"
)

// This process is not its own descendant, so it stands for one that a scan has missed.
func TestScanKeepsRememberedProcessThatItMisses(t *testing.T) {
	self, err := proc.Stat(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	earlier := self // an exited process that had the same PID
	earlier.StartTime--

	g := &guardianProcess{self: self.PID}
	g.owners.remember("/0", []proc.Process{self})
	g.owners.remember("/1", []proc.Process{earlier})
	hasTag := func(proc.Process) bool { return false }
	for range 2 {
		if got := g.scanProgram("/0", g.programProcesses(), hasTag); !containsProcess(got, self) {
			t.Errorf("the scan returned %v, want the remembered process", got)
		}
		if got := g.scanProgram("/1", g.programProcesses(), hasTag); len(got) > 0 {
			t.Errorf("the scan returned %v for a reused PID", got)
		}
	}
}
