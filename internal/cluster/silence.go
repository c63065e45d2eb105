package cluster

import (
	"sync"
	"time"
)

// silenceTimeout is how long a request may go unanswered before a ping is sent, and then how long that ping may. A lease
// holder has three seconds, which must also cover an election.
const silenceTimeout = 200 * time.Millisecond

// silenceDetector detects a connection that answers neither a request nor a ping. Its timer runs only while an answer is
// expected, so it never fires on a connection that answers promptly. The zero value detects nothing.
type silenceDetector struct {
	ping     func()
	onSilent func()

	mu       sync.Mutex
	timer    *time.Timer
	due      time.Time // when the current wait ends; zero if no answer is expected
	pinged   bool
	detected time.Time // when the ping timed out; zero if the connection is not silent
}

// expect starts to wait for a frame, unless a wait has already started.
func (d *silenceDetector) expect() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.onSilent != nil && d.due.IsZero() {
		d.startTimer()
	}
}

// startTimer requires d.mu.
func (d *silenceDetector) startTimer() {
	d.due = time.Now().Add(silenceTimeout)
	if d.timer == nil {
		d.timer = time.AfterFunc(silenceTimeout, d.expire)
		return
	}
	d.timer.Reset(silenceTimeout)
}

// reset records that a frame was received.
func (d *silenceDetector) reset() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.due.IsZero() {
		return
	}

	d.timer.Stop()
	d.due = time.Time{}
	d.pinged = false
	d.detected = time.Time{}
}

// stop ends the current wait when the connection has closed. The result of silent does not change.
func (d *silenceDetector) stop() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timer != nil {
		d.timer.Stop()
	}
}

func (d *silenceDetector) expire() {
	if action := d.advance(); action != nil {
		action()
	}
}

// advance ends the current wait, and returns the callback that is due, or nil.
func (d *silenceDetector) advance() func() {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case d.due.IsZero() || time.Now().Before(d.due): // a frame arrived while the timer fired
		return nil
	case !d.pinged:
		d.pinged = true
		d.startTimer()
		return d.ping
	default:
		d.detected = time.Now()
		return d.onSilent
	}
}

// silent reports whether a ping has timed out with no frame received since, and when it timed out.
func (d *silenceDetector) silent() (detected time.Time, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.detected, !d.detected.IsZero()
}
