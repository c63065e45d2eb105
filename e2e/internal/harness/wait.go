package harness

import (
	"net"
	"testing"
	"time"
)

// WaitTimeout is a generous limit for polling. Tests that assert timing use a safety.TimeBound instead.
const WaitTimeout = 2 * time.Minute

// WaitUntil polls ok until it returns true, and fails the test after WaitTimeout.
func WaitUntil(t *testing.T, what string, ok func() bool) {
	t.Helper()
	WaitWithin(t, WaitTimeout, what, ok)
}

// WaitWithin is like WaitUntil with another timeout.
func WaitWithin(t *testing.T, timeout time.Duration, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(timeout); !ok(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out after %s waiting for: %s", timeout, what)
		}
	}
}

// WaitFor is like WaitUntil for a process outside a Cluster. It prints the end of log after a timeout.
func WaitFor(t *testing.T, log *LogBuffer, what string, cond func() bool) {
	t.Helper()
	for end := time.Now().Add(WaitTimeout); !cond(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out after %s waiting for: %s\n%s", WaitTimeout, what, log.Tail(4000))
		}
	}
}

// AcceptsConnections reports whether a TCP connection to addr succeeds.
func AcceptsConnections(addr string) bool {
	c, err := net.Dial("tcp", addr)
	if err == nil {
		c.Close()
	}
	return err == nil
}
