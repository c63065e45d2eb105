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

// A signal that has come before the last look is told, however short before: a program that takes over cannot see it.
func TestNoSignalIsLostBeforeTheLastLook(t *testing.T) {
	runtime.LockOSThread() // what a thread sends to itself has come when the call returns
	defer runtime.UnlockOSThread()
	for i := range 500 {
		ctx, e := untilAsked(t.Context(), endSignals())
		sent := i%2 == 0
		if sent {
			if err := unix.Tgkill(unix.Getpid(), unix.Gettid(), unix.SIGTERM); err != nil {
				t.Fatal(err)
			}
		}
		if got := e.last(); got != sent || ctx.Err() == nil {
			t.Fatalf("round %d: last = %v, want %v; the context has ended with %v", i, got, sent, ctx.Err())
		}
		if e.last() != sent {
			t.Fatal("a second look says something else")
		}
	}
}

// A signal ends the process whenever it comes while one program makes way for another: the first is told, or the next is
// ended by it. In one of forty tries the thread that had taken it was gone before it had said so.
func TestNoSignalIsLostBetweenPrograms(t *testing.T) {
	told := 0
	for i := range 100 {
		c := exec.Command("/proc/self/exe")
		c.Args[0] = successorOf
		c.Env = append(os.Environ(), "GORACE=atexit_sleep_ms=0")
		c.Stderr = os.Stderr
		out, err := c.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := c.Start(); err != nil {
			t.Fatal(err)
		}
		io.ReadFull(out, make([]byte, len("now"))) //nolint:errcheck // the end says more
		time.Sleep(rand.N(600 * time.Microsecond)) // on which nothing depends: somewhere in it
		c.Process.Signal(syscall.SIGTERM)          //nolint:errcheck // the end says more
		c.Wait()                                   //nolint:errcheck // the state says it
		switch s := c.ProcessState; {
		case s.ExitCode() == 7:
			told++
		case s.Sys().(syscall.WaitStatus).Signal() != syscall.SIGTERM:
			t.Fatalf("round %d: it was asked to end, and went on until %v", i, s)
		}
	}
	t.Logf("told %d times of 100", told)
}
