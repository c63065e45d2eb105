//go:build integration

package main

import (
	"fmt"
	"strconv"
	"syscall"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/cohortd/cohort/internal/testenv"
)

// TestScripts runs testdata/*.txtar. Beside testscript's own commands there are:
//
//	exits CODE COMMAND...    the command ends with this code
//	until REGEXP COMMAND...  runs the command again and again until its output matches
//	get STATUS PATH URL      asks over the unix socket PATH and wants this status
//	gone FILE                the process whose pid the file holds is no more
//
// and $PORT1 to $PORT3, which are free.
func TestScripts(t *testing.T) {
	testscript.Run(t, testscript.Params{
		Dir: "testdata",
		Setup: func(e *testscript.Env) error {
			e.Setenv("GORACE", "atexit_sleep_ms=0") // a second for each command otherwise
			e.Setenv("TMPDIR", e.WorkDir)
			for i := 1; i <= 3; i++ {
				e.Setenv(fmt.Sprintf("PORT%d", i), strconv.Itoa(testenv.Port(t)))
			}
			e.Defer(func() { // a shell waits for its node, whatever it is told, and the script for the shell
				for _, pid := range marked("WORK=" + e.WorkDir) {
					syscall.Kill(pid, syscall.SIGKILL) //nolint:errcheck // it may be gone
				}
			})
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"exits": scriptExits, "until": scriptUntil, "get": scriptGet, "gone": scriptGone,
		},
	})
}
