package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"golang.org/x/sys/unix"
)

// TestMain makes the test binary act as cohort when it is invoked under that name. Scripts therefore run real processes
// that include the race detector.
func TestMain(m *testing.M) {
	if os.Args[0] == execHelperName {
		runExecHelper()
	}
	testscript.Main(withTemporaryState{m}, map[string]func(){"cohort": main})
}

// withTemporaryState runs the tests with a temporary state directory, so that a generated cluster secret does not reach
// the real home directory.
type withTemporaryState struct{ *testing.M }

func (s withTemporaryState) Run() int {
	dir, err := os.MkdirTemp("", "cohort-state-")
	if err == nil {
		defer os.RemoveAll(dir)
		err = os.Setenv("XDG_STATE_HOME", dir)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return s.M.Run()
}

// processTimeout limits every wait for a real process.
const processTimeout = 45 * time.Second

func scriptExits(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: exits CODE COMMAND...")
	}
	got := 0
	if err := ts.Exec(args[1], args[2:]...); err != nil {
		var exit *exec.ExitError
		if !errors.As(err, &exit) {
			ts.Fatalf("%s: %v", strings.Join(args[1:], " "), err)
		}
		got = exit.ExitCode()
	}
	if fmt.Sprint(got) != args[0] {
		ts.Fatalf("%s exited with %d, want %s: %s%s", strings.Join(args[1:], " "), got, args[0], ts.ReadFile("stdout"), ts.ReadFile("stderr"))
	}
}

func scriptUntil(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: until REGEXP COMMAND...")
	}
	re, err := regexp.Compile("(?m)" + args[0])
	ts.Check(err)
	pause := 50 * time.Millisecond

	for start := time.Now(); ; time.Sleep(pause) {
		pause = min(2*pause, time.Second)
		_ = ts.Exec(args[1], args[2:]...) // only the output matters
		if re.MatchString(ts.ReadFile("stdout")) {
			return
		}
		if time.Since(start) > processTimeout {
			ts.Fatalf("%s never printed %q; last output: %s%s", strings.Join(args[1:], " "), args[0], ts.ReadFile("stdout"), ts.ReadFile("stderr"))
		}
	}
}

func scriptGet(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 3 {
		ts.Fatalf("usage: get STATUS PATH URL")
	}
	client := unixHTTPClient(ts.MkAbs(args[1]))
	resp, err := client.Get(args[2])

	for start := time.Now(); errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ECONNREFUSED); resp, err = client.Get(args[2]) {
		if time.Since(start) > processTimeout {
			break
		}
		time.Sleep(20 * time.Millisecond) // the admin socket opens before the HTTP listeners
	}

	ts.Check(err)
	resp.Body.Close()
	if fmt.Sprint(resp.StatusCode) != args[0] {
		ts.Fatalf("GET %s = %s, want %s", args[2], resp.Status, args[0])
	}
}

// unixHTTPClient returns a client that sends every request to a unix socket, whatever the URL's host.
func unixHTTPClient(socket string) *http.Client {
	return &http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		},
	}}
}

func scriptGone(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 1 {
		ts.Fatalf("usage: gone FILE")
	}
	pid, err := strconv.Atoi(strings.TrimSpace(ts.ReadFile(args[0])))
	ts.Check(err)
	if isProcessAlive(pid) {
		ts.Fatalf("process %d from %s is still running", pid, args[0])
	}
}

// isProcessAlive reports whether a process exists and is not a zombie.
func isProcessAlive(pid int) bool {
	if unix.Kill(pid, 0) != nil {
		return false
	}
	stat, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "stat"))
	if err != nil {
		return false
	}
	_, rest, _ := strings.Cut(string(stat), ") ")
	return !strings.HasPrefix(rest, "Z")
}

// execHelperName is the argv[0] under which the test binary runs runExecHelper, which simulates an upgrade's exec.
const execHelperName = "exec-helper"

func runExecHelper() {
	_, e := watchShutdownSignals(context.Background(), shutdownSignals())
	fmt.Println("now")
	if e.stopBeforeExec() {
		os.Exit(7)
	}
	err := syscall.Exec("/bin/sleep", []string{"sleep", "3"}, os.Environ())
	fmt.Fprintln(os.Stderr, err)
	os.Exit(1)
}
