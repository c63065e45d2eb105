//go:build integration

package health

import (
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/daemons"
)

func TestCommandCheckLeavesNoProcesses(t *testing.T) {
	spec := daemons.Spec{Timing: daemons.Timing{StopGrace: CommandStopGrace}}
	p := Prober{RunJob: daemons.NewJobRunner(spec, "", nil, slog.New(slog.DiscardHandler)).Run}
	for _, tc := range []struct {
		name, rest string
		timeout    time.Duration
		want       string
	}{
		{"passes", "exit 0", time.Minute, ""},
		{"fails", "echo secret; exit 3", time.Minute, "exit status 3"},
		{"ignores SIGTERM", "trap '' TERM; sleep 1000", time.Second, "timed out after 1s"},
		{"exits with code 0 on SIGTERM", "trap 'exit 0' TERM; wait", time.Second, "timed out after 1s"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			file := filepath.Join(t.TempDir(), "pid")
			got := ""
			if err := probe(t, p, "cmd:setsid sleep 1000 & echo $! >"+file+"; "+tc.rest, tc.timeout); err != nil {
				got = err.Error()
			}

			if got != tc.want {
				t.Errorf("got %q, want %q", got, tc.want)
			}
			b, _ := os.ReadFile(file)
			pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
			if err != nil {
				t.Fatal(err)
			}
			if err := syscall.Kill(pid, 0); err != syscall.ESRCH {
				t.Errorf("background process %d survived the check: %v", pid, err)
			}
		})
	}
}
