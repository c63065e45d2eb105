package router

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// requestTimeout is the timeout state of a request.
type requestTimeout struct {
	at     time.Time // zero means no deadline
	option string    // name of the option that set the timeout, for the log
	limit  time.Duration
	ctx    *deadlineContext // nil until a timeout is first set
}

// SetTimeout sets the request's context to expire d from now, replacing any earlier timeout; 0 removes the timeout.
// Code that obtained r.HTTP or its context before the first timeout was set is not affected.
func (r *Request) SetTimeout(d time.Duration) { r.setTimeout(d, "harakiri") }

// LimitTimeout is like SetTimeout, but only ever shortens the remaining time, and does nothing if d is 0. option names
// the setting in the log message if the timeout expires.
func (r *Request) LimitTimeout(d time.Duration, option string) {
	if d > 0 && (r.timeout.at.IsZero() || time.Until(r.timeout.at) > d) {
		r.setTimeout(d, option)
	}
}

// TakeTimeout removes the timeout that harakiri or SetTimeout has set, and returns its full length, or 0 if there is
// none. A handler that queues requests uses it to restart the timeout when the work begins.
func (r *Request) TakeTimeout() time.Duration {
	if r.timeout.option != "harakiri" {
		return 0
	}
	limit := r.timeout.limit
	r.SetTimeout(0)
	return limit
}

func (r *Request) setTimeout(d time.Duration, option string) {
	parent := r.HTTP.Context()
	switch {
	case r.timeout.ctx != nil:
		parent = r.timeout.ctx.Context
	case d == 0:
		return
	}

	r.timeout.at = time.Time{}
	r.timeout.option = option
	r.timeout.limit = d
	if d > 0 {
		r.timeout.at = time.Now().Add(d)
	}

	if r.timeout.ctx == nil || !r.timeout.ctx.setDeadline(r.timeout.at) {
		r.timeout.ctx = newDeadlineContext(parent, r.timeout.at) // first timeout, or the previous context has already expired
		r.HTTP = r.HTTP.WithContext(r.timeout.ctx)
	}
	if body, ok := r.HTTP.Body.(interface{ Until(time.Time) }); ok {
		body.Until(r.timeout.at)
	}
}

// pauseTimeout stops the request's timeout until resume is called. A timeout that has expired stays expired.
func (r *Request) pauseTimeout() (resume func()) {
	paused := r.timeout
	left := time.Until(r.timeout.at)
	if left <= 0 { // also if there is no timeout
		return func() {}
	}
	r.setTimeout(0, paused.option)
	return func() {
		r.setTimeout(left, paused.option)
		r.timeout.limit = paused.limit
	}
}

// timeoutError returns an error that names the expired timeout, or nil if the request has not timed out.
func (r *Request) timeoutError() error {
	if r.timeout.at.IsZero() || time.Now().Before(r.timeout.at) {
		return nil
	}
	return fmt.Errorf("timeout of %s exceeded (%s)", r.timeout.limit, r.timeout.option)
}

// deadlineContext is a context whose deadline can be changed, so that operations in progress observe the new deadline.
type deadlineContext struct {
	context.Context // the request's original context, canceled when the client disconnects
	done            chan struct{}
	timer           *time.Timer
	unwatch         func() bool

	mu  sync.Mutex
	at  time.Time // zero means no deadline
	err error
}

func newDeadlineContext(ctx context.Context, at time.Time) *deadlineContext {
	c := &deadlineContext{Context: ctx, done: make(chan struct{})}
	c.timer = time.AfterFunc(time.Hour, c.onTimer)
	c.setDeadline(at)
	c.unwatch = context.AfterFunc(ctx, func() { c.Err() })
	return c
}

// setDeadline changes the deadline. It returns false if the context is already done.
func (c *deadlineContext) setDeadline(at time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.at = at
	if at.IsZero() {
		c.timer.Stop()
	} else {
		c.timer.Reset(time.Until(at))
	}
	return c.err == nil
}

func (c *deadlineContext) onTimer() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.at.IsZero() && !time.Now().Before(c.at) { // the deadline may have changed just as the timer fired
		c.cancelLocked(context.DeadlineExceeded)
	}
}

func (c *deadlineContext) cancel() {
	c.unwatch()
	c.timer.Stop()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cancelLocked(context.Canceled)
}

// cancelLocked marks the context as done with err. The caller must hold mu.
func (c *deadlineContext) cancelLocked(err error) {
	if c.err == nil {
		c.err = err
		close(c.done)
	}
}

// Deadline implements context.Context.
func (c *deadlineContext) Deadline() (time.Time, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.at, !c.at.IsZero()
}

// Done implements context.Context.
func (c *deadlineContext) Done() <-chan struct{} { return c.done }

// Err implements context.Context.
func (c *deadlineContext) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.Context.Err(); err != nil {
		c.cancelLocked(err)
	}
	return c.err
}
