package session

import (
	"bufio"
	"context"
	"fmt"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestCancellationKillsAllButDetachedProcesses(t *testing.T) {
	for _, program := range []string{"timeout", "setsid", "bash"} {
		testenv.RequireProgram(t, program)
	}

	const worker = `sh -c 'echo $$ >&2; exec sleep 1000'`
	for name, tt := range map[string]struct {
		command  string
		survives bool
	}{
		"plain":                    {command: worker},
		"timeout":                  {command: "timeout 1000 " + worker},
		"nested timeout":           {command: "timeout 1000 timeout 1000 " + worker + " >/dev/null"},
		"orphan behind timeout":    {command: "(timeout 1000 " + worker + " &)"},
		"job control":              {command: "set -m; " + worker + " & wait"},
		"new session, same output": {command: "setsid timeout 1000 " + worker},
		"detached":                 {command: "setsid " + worker + " >/dev/null & wait", survives: true},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			cmd := exec.CommandContext(ctx, "bash", "-c", tt.command+"; sleep 1000")
			Prepare(cmd)
			if _, err := cmd.StdoutPipe(); err != nil {
				t.Fatal(err)
			}
			stderr, err := cmd.StderrPipe()
			if err != nil {
				t.Fatal(err)
			}
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}

			var pid int
			if _, err := fmt.Fscan(bufio.NewReader(stderr), &pid); err != nil {
				t.Fatal(err)
			}
			fd, err := unix.PidfdOpen(pid, 0)
			if err != nil {
				t.Fatal(err)
			}
			defer unix.Close(fd)
			defer unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0)

			cancel()
			cmd.Wait()

			milliseconds := 20_000
			if tt.survives {
				milliseconds = 100
			}
			if exited := awaitExit(fd, milliseconds); exited == tt.survives {
				t.Errorf("the worker has exited: %t", exited)
			}
		})
	}
}

// awaitExit reports whether the process of a pidfd exits in time.
func awaitExit(pidfd, milliseconds int) bool {
	for {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, milliseconds)
		if err != unix.EINTR {
			return n > 0
		}
	}
}
