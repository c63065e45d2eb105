// Package reaper ends the processes that a test binary leaves behind when it panics, times out or is interrupted.
//
// The binary runs its tests in a child process. The parent is a subreaper in another session, so it takes the place of init:
// it adopts and reaps orphans, but sends them no signal until the tests have exited. Nodes and guardians get no namespace,
// cgroup, parent-death signal or variable from it, so a test for orphans can still fail.
//
// SIGKILL of the parent ends the tests, but not what they have started. Ctrl-Z suspends only the parent.
// The temporary files and mounts of an aborted test remain.
package reaper

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// dirVariable marks the child, and passes it the temporary directory.
	dirVariable = "E2E_REAPER_DIR"
	// scriptPattern matches the scripts of OnAbort in that directory.
	scriptPattern = "abort-*.sh"
	// killTimeout limits the wait for processes in uninterruptible sleep.
	killTimeout = 30 * time.Second
)

var tempDir = os.Getenv(dirVariable)

// Main calls run in a child process, kills every process that is left afterwards, and exits with run's result. dir is a
// temporary directory, which is removed last. Call Main from TestMain.
func Main(run func(dir string) int) {
	if tempDir != "" {
		os.Unsetenv(dirVariable)
		os.Exit(run(tempDir))
	}

	code, err := supervise()
	if err != nil {
		fmt.Fprintln(os.Stderr, "reaper:", err)
		code = 1
	}
	os.Exit(code)
}

// OnAbort runs a shell script if the test binary exits before t has ended. It is for what SIGKILL cannot end: the containers of
// the machine's Docker daemon, and processes in a frozen cgroup or file system.
func OnAbort(t testing.TB, script string) {
	t.Helper()
	f, err := os.CreateTemp(tempDir, scriptPattern)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	t.Cleanup(func() { os.Remove(f.Name()) })
	if _, err := f.WriteString(script); err != nil {
		t.Fatal(err)
	}
}

func supervise() (code int, err error) {
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return 0, fmt.Errorf("become a subreaper: %w", err)
	}
	dir, err := os.MkdirTemp("", "cohort-e2e-")
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(dir)

	code, err = runTests(dir)
	if err != nil {
		return 0, err
	}

	scripts, _ := filepath.Glob(filepath.Join(dir, scriptPattern)) // the pattern is valid
	for _, script := range scripts {
		_ = exec.Command("sh", script).Run() // there may be nothing left to undo
	}
	return code, killDescendants()
}

// runTests runs this binary again, and returns its exit code. Meanwhile it forwards signals and reaps orphans.
func runTests(dir string) (code int, err error) {
	signals := make(chan os.Signal, 8)
	signal.Notify(signals, unix.SIGINT, unix.SIGTERM, unix.SIGQUIT, unix.SIGHUP)
	exits := make(chan os.Signal, 1)
	signal.Notify(exits, unix.SIGCHLD)

	runtime.LockOSThread() // the parent-death signal follows this thread
	tests, err := os.StartProcess("/proc/self/exe", os.Args, &os.ProcAttr{
		Env:   append(os.Environ(), dirVariable+"="+dir),
		Files: []*os.File{os.Stdin, os.Stdout, os.Stderr},
		Sys:   &syscall.SysProcAttr{Setsid: true, Pdeathsig: unix.SIGKILL},
	})
	if err != nil {
		return 0, err
	}

	for {
		var status unix.WaitStatus
		switch pid, _ := unix.Wait4(-1, &status, unix.WNOHANG, nil); {
		case pid == tests.Pid && status.Signaled():
			return 128 + int(status.Signal()), nil
		case pid == tests.Pid:
			return status.ExitStatus(), nil
		case pid > 0:
			continue
		}

		select {
		case s := <-signals:
			_ = tests.Signal(s) // it may have exited
		case <-exits:
		}
	}
}

// killDescendants kills the children of this process until it has none. Each round adopts the next generation.
func killDescendants() error {
	for end := time.Now().Add(killTimeout); time.Now().Before(end); {
		pid, err := unix.Wait4(-1, nil, unix.WNOHANG, nil)
		if err == unix.ECHILD {
			return nil
		}
		if pid > 0 {
			continue
		}

		for _, child := range Children(os.Getpid()) {
			_ = unix.Kill(child, unix.SIGKILL) // a failure ends in the timeout
		}
		time.Sleep(10 * time.Millisecond)
	}
	return fmt.Errorf("the processes %v cannot be killed", Children(os.Getpid()))
}

// Children returns the PIDs of the children of a process, including zombies.
func Children(parent int) []int {
	return childrenByParent()[parent]
}

// ProcessTree returns the PIDs of root and all its descendants, with each parent before its children. It reads /proc
// only once, because a scan is slow on a busy machine.
func ProcessTree(root int) []int {
	children := childrenByParent()
	tree := []int{root}
	for i := 0; i < len(tree); i++ {
		tree = append(tree, children[tree[i]]...)
	}
	return tree
}

// childrenByParent returns the PIDs of all processes, grouped by the PID of their parent.
func childrenByParent() map[int][]int {
	children := map[int][]int{}
	stats, _ := filepath.Glob("/proc/[0-9]*/stat") // the pattern is valid
	for _, path := range stats {
		b, err := os.ReadFile(path)
		if err != nil {
			continue
		}

		fields := bytes.Fields(b[bytes.LastIndexByte(b, ')')+1:])
		if len(fields) > 1 {
			parent, _ := strconv.Atoi(string(fields[1]))
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(path)))
			children[parent] = append(children[parent], pid)
		}
	}
	return children
}
