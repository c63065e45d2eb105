//go:build long

package main

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/reaper"
)

func TestMain(m *testing.M) { reaper.Main(func(string) int { return m.Run() }) }

// TestCohortRowsShowNoOverlap checks that the command still works, using only cohort's rows, which need no other
// product.
func TestCohortRowsShowNoOverlap(t *testing.T) {
	out, err := exec.Command("go", "run", ".", "-peers", "cohort", "-stall", "7s").CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	if n := strings.Count(string(out), " s | 0 | 0 |\n"); n != 3 {
		t.Errorf("%d of 3 faults led to a failover without overlap:\n%s", n, out)
	}
}
