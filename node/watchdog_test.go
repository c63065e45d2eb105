package node

import (
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/testenv/memnet"
)

// TestMain starts the watchdog, because only a goroutine outside the synctest bubbles has real timers.
func TestMain(m *testing.M) {
	go runWatchdog()
	m.Run()
}

// runWatchdog panics if a simCluster is stuck. Virtual time stops while a goroutine waits for a mutex, so neither
// synctest nor a timeout of the test detects that. A stuck test cannot return, so it cannot fail in the usual way.
func runWatchdog() {
	for range time.Tick(watchdogInterval) {
		for key := range watchedBubbles.Range {
			if report := key.(*watchedBubble).check(); report != "" {
				panic(report)
			}
		}
	}
}

// lockedClockReader reads a clock while it holds a mutex, and is not in callersWithMutex.
type lockedClockReader struct{ mu sync.Mutex }

func (r *lockedClockReader) read(c *pausableClock) {
	r.mu.Lock() // the test unlocks it from outside the bubble
	c.Now()
}

func (r *lockedClockReader) wait() {
	r.mu.Lock()
	defer r.mu.Unlock()
}

func TestWatchdogReportsStuckBubbleButNotBusyOne(t *testing.T) {
	var reader lockedClockReader
	var bubble atomic.Pointer[watchedBubble]
	var busy atomic.Bool
	busy.Store(true)

	var checker sync.WaitGroup
	defer checker.Wait()
	checker.Go(func() {
		for bubble.Load() == nil {
			time.Sleep(time.Millisecond)
		}
		defer reader.mu.Unlock()

		for range 3 * watchdogRepeats {
			if report := bubble.Load().check(); report != "" {
				t.Errorf("a bubble with a runnable goroutine was reported: %s", report)
			}
		}

		busy.Store(false)
		var report string
		for until := time.Now().Add(time.Minute); report == "" && time.Now().Before(until); time.Sleep(time.Millisecond) {
			report = bubble.Load().check()
		}
		for _, want := range []string{"node.(*lockedClockReader).wait waits for a mutex", "the paused clock blocks node.(*lockedClockReader).read;"} {
			if !strings.Contains(report, want) {
				t.Errorf("report lacks %q:\n%s", want, report)
			}
		}
		if n := strings.Count(report, "the paused clock blocks"); n != 1 {
			t.Errorf("report has %d suspects, want 1:\n%s", n, report)
		}
	})

	synctest.Test(t, func(t *testing.T) {
		paused := &pausableClock{Clock: memnet.NewClock(1, 0), paused: make(chan struct{})}
		defer close(paused.paused)
		go reader.read(paused)
		go func() { paused.Now() }() // holds no mutex
		synctest.Wait()

		go func() {
			for busy.Load() {
				runtime.Gosched()
			}
		}()
		bubble.Store(newWatchedBubble(t))
		reader.wait()
	})
}
