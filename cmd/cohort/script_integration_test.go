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

// TestScripts runs testdata/*.txtar. It adds these commands to testscript's:
//
//	exits CODE COMMAND...    expect the command to exit with CODE
//	until REGEXP COMMAND...  repeat the command until its output matches
//	get STATUS PATH URL      send a GET over the unix socket PATH and expect STATUS
//	gone FILE                expect the process whose PID is in FILE to have exited
//
// $PORT1 to $PORT3 are free ports.
func TestScripts(t *testing.T) {
	testscript.Run(t, testscript.Params{
		Dir: "testdata",
		Setup: func(e *testscript.Env) error {
			e.Setenv("GORACE", "atexit_sleep_ms=0") // the race detector otherwise adds a second to each command
			e.Setenv("TMPDIR", e.WorkDir)
			e.Setenv("XDG_STATE_HOME", e.WorkDir+"/.state") // for the generated cluster secret
			for i := 1; i <= 3; i++ {
				e.Setenv(fmt.Sprintf("PORT%d", i), strconv.Itoa(testenv.FreePort(t)))
			}

			e.Defer(func() { // a wrapper shell outlives signals until its node exits, and testscript waits for the shell
				for _, pid := range processesWithEnv("WORK=" + e.WorkDir) {
					syscall.Kill(pid, syscall.SIGKILL) // it may have exited
				}
			})
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"exits": scriptExits, "until": scriptUntil, "get": scriptGet, "gone": scriptGone,
		},
	})
}
