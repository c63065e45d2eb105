//go:build integration

package main

import (
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// No node is running, so the view stays at its message about that.
func TestWatchFollowsAndRestoresTerminal(t *testing.T) {
	t.Parallel()
	user, path := openPTY(t)
	if err := user.SetReadDeadline(time.Now().Add(processTimeout)); err != nil {
		t.Fatal(err)
	}

	tty, err := os.OpenFile(path, os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer tty.Close()

	cmd := exec.CommandContext(t.Context(), "cohort", "status", "--watch", "--data", t.TempDir())
	cmd.Env = append(os.Environ(), "TERM=xterm", "GORACE=atexit_sleep_ms=0")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = tty, tty, tty
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	checkEcho := func(when string, want bool) {
		t.Helper()
		if s, err := unix.IoctlGetTermios(int(tty.Fd()), unix.TCGETS); err != nil || s.Lflag&unix.ECHO != 0 != want {
			t.Errorf("echo %s is not %t (%v)", when, want, err)
		}
	}

	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	readUntil(t, user, enterScreen)
	readUntil(t, user, "; retrying")
	checkEcho("while watching", false)
	must(unix.IoctlSetWinsize(int(tty.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: 10, Col: 17}))
	if shown := readUntil(t, user, "health   UNKNOWN>"); strings.Contains(shown, "\x1b[2J") {
		t.Errorf("a redraw clears the screen: %q", shown)
	}

	must(cmd.Process.Signal(unix.SIGTSTP))
	readUntil(t, user, leaveScreen)
	var stopped unix.Siginfo
	must(unix.Waitid(unix.P_PID, cmd.Process.Pid, &stopped, unix.WSTOPPED, nil))
	checkEcho("while suspended", true)
	must(cmd.Process.Signal(unix.SIGCONT))
	readUntil(t, user, enterScreen)

	_, err = user.WriteString("\x03") // Ctrl-C
	must(err)
	readUntil(t, user, leaveScreen)
	must(cmd.Wait())
	checkEcho("after the exit", true)
}
