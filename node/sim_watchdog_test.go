// Simulation harness: the watchdog that reports a stuck synctest bubble.

package node

import (
	"fmt"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

const (
	watchdogInterval = 10 * time.Second // in real time
	watchdogRepeats  = 3                // consecutive checks that must find the stacks of a stuck bubble unchanged
)

// watchedBubbles has a *watchedBubble as a key for every simCluster that exists.
var watchedBubbles sync.Map

// watchedBubble is the watchdog's state for one synctest bubble.
type watchedBubble struct {
	test  string
	id    string       // the bubble's number in stack traces
	ticks atomic.Int64 // incremented by the bubble as virtual time advances

	// Results of the previous checks.
	lastTicks  int64
	lastStacks []string
	repeats    int
}

var (
	// bubbleHeader matches the first line of a stack trace, such as "goroutine 7 [select (durable), synctest bubble 2]:".
	bubbleHeader = regexp.MustCompile(`^goroutine \d+ \[([^,\]]+).*synctest bubble (\d+)`)
	// blockedState matches the states that only another goroutine or virtual time can end.
	blockedState = regexp.MustCompile(`\(durable\)|^(sync\.|chan |select)`)
	// stackFrame matches a function in a stack trace, and captures its name without the directory of its package.
	stackFrame = regexp.MustCompile(`(?m)^(?:\S*/)?(\S+)\(.*\)$`)
)

// newWatchedBubble returns the state for the bubble of the calling goroutine.
func newWatchedBubble(t *testing.T) *watchedBubble {
	header := bubbleHeader.FindSubmatch(debug.Stack())
	if header == nil {
		t.Fatal("the stack trace names no synctest bubble")
	}
	return &watchedBubble{test: t.Name(), id: string(header[2])}
}

// check returns a report if the bubble is stuck, and otherwise "". Elapsed time alone is not evidence: a bubble that
// is slow or gets no CPU has a runnable goroutine. The repeats allow for a mutex that is held outside the bubble.
func (b *watchedBubble) check() string {
	var stacks []string
	ticks := b.ticks.Load()
	if ticks == b.lastTicks { // reading all stacks stops every test, so do it only if virtual time has stopped
		stacks = b.blockedStacks()
	}

	b.repeats++
	if stacks == nil || !slices.Equal(stacks, b.lastStacks) {
		b.repeats = 0
	}
	b.lastTicks = ticks
	b.lastStacks = stacks

	if b.repeats < watchdogRepeats {
		return ""
	}
	return fmt.Sprintf("%s is stuck: virtual time has stopped and all goroutines are blocked\n%s\n%s", b.test, describeMutexWaits(stacks), strings.Join(stacks, "\n\n"))
}

// blockedStacks returns the stacks of the bubble's goroutines, or nil if any of them is not blocked.
func (b *watchedBubble) blockedStacks() (stacks []string) {
	for trace := range strings.SplitSeq(allStacks(), "\n\n") {
		header := bubbleHeader.FindStringSubmatch(trace)
		if header == nil || header[2] != b.id {
			continue
		}
		if !blockedState.MatchString(header[1]) {
			return nil
		}

		_, frames, _ := strings.Cut(trace, "\n") // the header changes, because it includes the waiting time
		stacks = append(stacks, "["+header[1]+"]\n"+frames)
	}
	return stacks
}

func allStacks() string {
	for size := 1 << 20; ; size *= 2 {
		buf := make([]byte, size)
		if n := runtime.Stack(buf, true); n < size {
			return string(buf[:n])
		}
	}
}

// describeMutexWaits names the functions that wait for a mutex, and those that probably hold it. A stack does not show
// which mutexes it holds, so the suspects are the readers of a paused clock with the receiver type of a waiter, or else all.
func describeMutexWaits(stacks []string) string {
	var lines, receivers []string
	var readers [][]string
	for _, stack := range stacks {
		var calls []string // innermost first
		for _, frame := range stackFrame.FindAllStringSubmatch(stack, -1) {
			if !strings.HasPrefix(frame[1], "sync.") {
				calls = append(calls, frame[1])
			}
		}

		switch {
		case len(calls) == 0:
		case strings.HasPrefix(stack, "[sync.Mutex."), strings.HasPrefix(stack, "[sync.RWMutex."):
			lines = append(lines, calls[0]+" waits for a mutex")
			receivers = append(receivers, receiverOf(calls[0]))
		case calls[0] == "node.(*pausableClock).Now":
			readers = append(readers, calls[1:])
		}
	}

	suspects := slices.DeleteFunc(slices.Clone(readers), func(calls []string) bool {
		return !slices.ContainsFunc(calls, func(call string) bool { return slices.Contains(receivers, receiverOf(call)) })
	})
	if len(suspects) == 0 {
		suspects = readers
	}
	for _, calls := range suspects {
		lines = append(lines, "the paused clock blocks "+strings.Join(calls, ", called by ")+"; if one of them holds the mutex, add it to callersWithMutex")
	}

	slices.Sort(lines)
	return strings.Join(slices.Compact(lines), "\n") + "\n"
}

// receiverOf returns "pkg.(*Type" for a method with a pointer receiver, and the whole name for any other function.
func receiverOf(function string) string {
	receiver, _, _ := strings.Cut(function, ")")
	return receiver
}
