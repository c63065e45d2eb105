//go:build integration

package daemons

import (
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/cohortd/cohort/daemons/internal/guardian"
	"github.com/cohortd/cohort/daemons/internal/proc"
)

func TestEndProcessesWaitsOnlyForRunningGuardians(t *testing.T) {
	// The running guardian succeeds only if the orphan and the paused guardian die first, and its own child survives.
	const running = `for i in $(seq 100); do sleep 0.05 || exit 1; grep -qs '^State:.[^Z]' /proc/$ORPHAN/status /proc/$PAUSED/status || exit 0; done; exit 1`
	var all []*exec.Cmd
	start := func(variable, name, script string) *exec.Cmd {
		path := filepath.Join(t.TempDir(), name)
		if err := os.Symlink("/bin/sh", path); err != nil {
			t.Fatal(err)
		}

		cmd := exec.Command(path, "-c", script)
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() }) // both fail if the test has waited for it
		t.Setenv(variable, strconv.Itoa(cmd.Process.Pid))
		all = append(all, cmd)
		return cmd
	}

	start("ORPHAN", "orphan", "exec sleep 60")
	start("PAUSED", guardian.ProcessName, "kill -STOP $$")
	start("TICKET", guardian.TicketProcessName, "while :; do sleep 0.05; done")
	busy := start("RUNNING", guardian.ProcessName, running)

	list := func() (out []proc.Process) {
		for _, cmd := range all {
			if p, err := proc.Stat(cmd.Process.Pid); err == nil {
				out = append(append(out, p), proc.Descendants(p.PID)...)
			}
		}
		return out
	}

	began := time.Now()
	if err := endProcesses(t.Context(), list, os.Getpid(), slog.New(slog.DiscardHandler)); err != nil {
		t.Fatal(err)
	}
	if took := time.Since(began); took < ticketWait {
		t.Errorf("a guardian had %v to send its ticket, want %v", took, ticketWait)
	}
	if err := busy.Wait(); err != nil {
		t.Errorf("the running guardian ended with %v", err)
	}
}
