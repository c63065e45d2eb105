//go:build integration

package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/testenv"
)

// openPTY returns the master side of a new pseudoterminal and the path of its slave.
func openPTY(t *testing.T) (user *os.File, path string) {
	t.Helper()
	user, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		testenv.SkipOrFail(t, "no pseudo terminal here: "+err.Error())
	}
	t.Cleanup(func() { user.Close() })

	raw, err := user.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}

	err = raw.Control(func(fd uintptr) {
		if err := unix.IoctlSetPointerInt(int(fd), unix.TIOCSPTLCK, 0); err != nil {
			t.Error(err)
		}
		n, err := unix.IoctlGetInt(int(fd), unix.TIOCGPTN)
		if err != nil {
			t.Error(err)
		}
		path = fmt.Sprintf("/dev/pts/%d", n)
	})
	if err != nil {
		t.Fatal(err)
	}

	if _, err := os.Stat(path); err != nil {
		testenv.SkipOrFail(t, "no pseudo terminals here: "+err.Error())
	}
	return user, path
}

// readUntil reads the terminal's output up to and including end.
func readUntil(t *testing.T, user io.Reader, end string) string {
	t.Helper()
	shown := ""
	for b := make([]byte, 1); !strings.HasSuffix(shown, end); shown += string(b) {
		if _, err := user.Read(b); err != nil {
			t.Fatalf("the terminal shows %q, and then %v", shown, err)
		}
	}
	return shown
}

type promptResult struct {
	line []byte
	err  error
}

func startPrompt(ctx context.Context, path string) <-chan promptResult {
	done := make(chan promptResult, 1)
	go func() {
		line, err := promptPassword(ctx, path, "password: ")
		done <- promptResult{line, err}
	}()
	return done
}

func isEchoEnabled(t *testing.T, path string) bool {
	t.Helper()
	tty, err := os.OpenFile(path, os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer tty.Close()
	now, err := unix.IoctlGetTermios(int(tty.Fd()), unix.TCGETS)
	if err != nil {
		t.Fatal(err)
	}
	return now.Lflag&unix.ECHO != 0
}

func TestPromptPasswordDisablesEcho(t *testing.T) {
	user, path := openPTY(t)
	done := startPrompt(t.Context(), path)
	shown := readUntil(t, user, "password: ")
	if isEchoEnabled(t, path) {
		t.Error("echo is enabled during the prompt")
	}
	if _, err := user.WriteString(" right one \n"); err != nil {
		t.Fatal(err)
	}
	if got := <-done; got.err != nil || string(got.line) != " right one " {
		t.Errorf("promptPassword = %q, %v", got.line, got.err)
	}
	if shown += readUntil(t, user, "\n"); strings.Contains(shown, "right") {
		t.Errorf("the terminal shows %q", shown)
	}
	if !isEchoEnabled(t, path) {
		t.Error("echo was not restored")
	}
}

func TestPromptPasswordRestoresEchoOnCancel(t *testing.T) {
	user, path := openPTY(t)
	ctx, cancel := context.WithCancel(t.Context())
	done := startPrompt(ctx, path)
	readUntil(t, user, "password: ")
	cancel()
	if got := <-done; got.err == nil || got.line != nil {
		t.Errorf("promptPassword = %q, %v, want an error", got.line, got.err)
	}
	if !isEchoEnabled(t, path) {
		t.Error("echo was not restored")
	}
}

// When its terminal closes, the node receives SIGHUP, reloads and keeps running in the same process.
func TestNodeSurvivesTerminalHangup(t *testing.T) {
	user, path := openPTY(t)
	tty, err := os.OpenFile(path, os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer tty.Close()

	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "node.ini"), []byte("[cohort]\nnode = one\ndata = data\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	cmd := exec.Command("cohort", "run", "node.ini")
	cmd.Dir, cmd.Stdin, cmd.Stdout, cmd.Stderr = dir, tty, tty, tty
	cmd.Env = append(os.Environ(), "GORACE=atexit_sleep_ms=0")
	cmd.SysProcAttr = &unix.SysProcAttr{Setsid: true, Setctty: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Process.Kill() // it has already exited unless the test failed

	readUntil(t, user, "node ready")
	if err := os.WriteFile(filepath.Join(dir, "node.ini"), []byte("[cohort]\nnode = one\ndata = data\nenv = NEEDS=execve\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	user.Close()
	eventually(t, "the node has reloaded in the same process", func() bool {
		s, err := api.NewClient(filepath.Join(dir, "data")).Status(t.Context())
		return err == nil && s.Upgrade != nil && s.Upgrade.Ready && s.PID == cmd.Process.Pid
	})
	if err := cmd.Process.Signal(unix.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err != nil {
		t.Errorf("the node exited with %v", err)
	}
}
