package memnet

import (
	"sync"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

// Clock simulates one machine's kernel clocks inside a synctest bubble, where the real ones do not follow virtual time.
// It derives them from package time, at an adjustable rate, and can be paused. It implements clock.Clock and is safe
// for concurrent use.
type Clock struct {
	mu        sync.Mutex
	rate      float64
	last      time.Time     // time of the last change to the settings
	boot      time.Duration // CLOCK_BOOTTIME at that time
	awake     time.Duration // CLOCK_MONOTONIC and CLOCK_MONOTONIC_RAW at that time
	paused    bool
	suspended bool
}

// NewClock returns a clock that starts at offset and runs rate times as fast as virtual time. A rate of 1.01 is one
// percent fast.
func NewClock(rate float64, offset time.Duration) *Clock {
	return &Clock{rate: rate, last: time.Now(), boot: offset, awake: offset}
}

// Now returns the current reading of all clocks.
func (c *Clock) Now() clock.Reading {
	c.mu.Lock()
	defer c.mu.Unlock()
	boot, awake := c.readAt(time.Now())
	return clock.Reading{Boot: boot, Mono: awake, Raw: awake}
}

// SetRate changes the clock's rate from now on.
func (c *Clock) SetRate(rate float64) { c.change(func() { c.rate = rate }) }

// Pause stops all clocks, as in a virtual machine that is paused without the guest's knowledge. It does not stop the
// host's goroutines; the test must do that.
func (c *Clock) Pause() { c.change(func() { c.paused = true }) }

// Suspend stops the monotonic clocks while the boot clock keeps running, as in a system suspend.
func (c *Clock) Suspend() { c.change(func() { c.suspended = true }) }

// Resume undoes Pause and Suspend.
func (c *Clock) Resume() {
	c.change(func() {
		c.paused = false
		c.suspended = false
	})
}

func (c *Clock) change(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	c.boot, c.awake = c.readAt(now)
	c.last = now
	f()
}

// readAt returns the clock values at now. It measures from the last change of settings: accumulating between readings
// would round to zero for a slow clock that is read every nanosecond. The caller holds c.mu.
func (c *Clock) readAt(now time.Time) (boot, awake time.Duration) {
	passed := time.Duration(float64(now.Sub(c.last)) * c.rate)
	switch {
	case c.paused:
		return c.boot, c.awake
	case c.suspended:
		return c.boot + passed, c.awake
	}
	return c.boot + passed, c.awake + passed
}
