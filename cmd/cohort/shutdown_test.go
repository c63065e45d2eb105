//go:build integration

package main

import (
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// stop must report a signal that arrived just before the call, because the new binary cannot see it.
func TestShutdownWatcherReportsSignalJustBeforeStop(t *testing.T) {
	runtime.LockOSThread() // a signal that a thread sends to itself is delivered before the call returns
	defer runtime.UnlockOSThread()
	for i := range 500 {
		ctx, e := watchShutdownSignals(t.Context(), shutdownSignals())
		sent := i%2 == 0
		if sent {
			if err := unix.Tgkill(unix.Getpid(), unix.Gettid(), unix.SIGTERM); err != nil {
				t.Fatal(err)
			}
		}
		if got := e.stop(); got != sent || ctx.Err() == nil {
			t.Fatalf("round %d: stop = %v, want %v; context error: %v", i, got, sent, ctx.Err())
		}
		if e.stop() != sent {
			t.Fatal("a second call to stop returned a different result")
		}
	}
}

// A signal around exec is either reported to the old binary or kills the new one. In about one of 40 runs, exec used to
// destroy the thread that had dequeued the signal before it was reported.
func TestShutdownSignalIsNotLostAcrossExec(t *testing.T) {
	reported := 0
	for i := range 100 {
		c := exec.Command("/proc/self/exe")
		c.Args[0] = execHelperName
		c.Env = append(os.Environ(), "GORACE=atexit_sleep_ms=0")
		c.Stderr = os.Stderr
		out, err := c.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := c.Start(); err != nil {
			t.Fatal(err)
		}

		io.ReadFull(out, make([]byte, len("now"))) // the exit status is checked below
		time.Sleep(rand.N(600 * time.Microsecond)) // only varies the timing of the signal
		c.Process.Signal(syscall.SIGTERM)          // the exit status is checked below
		c.Wait()                                   // ProcessState is checked below

		switch s := c.ProcessState; {
		case s.ExitCode() == 7:
			reported++
		case s.Sys().(syscall.WaitStatus).Signal() != syscall.SIGTERM:
			t.Fatalf("round %d: SIGTERM was lost; the process finished with %v", i, s)
		}
	}
	t.Logf("the old binary saw the signal in %d of 100 rounds", reported)
}
