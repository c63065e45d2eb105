package router

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// requestTimeout is the timeout state of a request.
type deadline struct {
	at     time.Time // zero means no deadline
	option string    // name of the option that set the timeout, for the log
	limit  time.Duration
	term   *term // nil until a timeout is first set
}

// SetTimeout sets the request's context to expire d from now, replacing any earlier timeout; 0 removes the timeout.
// Code that obtained r.HTTP or its context before the first timeout was set is not affected.
func (r *Request) Deadline(d time.Duration) { r.expire(d, "harakiri") }

// LimitTimeout is like SetTimeout, but only ever shortens the remaining time, and does nothing if d is 0. option names
// the setting in the log message if the timeout expires.
func (r *Request) Bound(d time.Duration, option string) {
	if d > 0 && (r.due.at.IsZero() || time.Until(r.due.at) > d) {
		r.expire(d, option)
	}
}

func (r *Request) expire(d time.Duration, option string) {
	patient := r.HTTP.Context()
	switch {
	case r.due.term != nil:
		patient = r.due.term.Context
	case d == 0:
		return
	}
	r.due.at, r.due.option, r.due.limit = time.Time{}, option, d
	if d > 0 {
		r.due.at = time.Now().Add(d)
	}
	if r.due.term == nil || !r.due.term.move(r.due.at) {
		r.due.term = newTerm(patient, r.due.at) // first timeout, or the previous context has already expired
		r.HTTP = r.HTTP.WithContext(r.due.term)
	}
	if body, ok := r.HTTP.Body.(interface{ Until(time.Time) }); ok {
		body.Until(r.due.at)
	}
}

// timeoutError returns an error that names the expired timeout, or nil if the request has not timed out.
func (r *Request) overdue() error {
	if r.due.at.IsZero() || time.Now().Before(r.due.at) {
		return nil
	}
	return fmt.Errorf("timeout of %s exceeded (%s)", r.due.limit, r.due.option)
}

// deadlineContext is a context whose deadline can be changed, so that operations in progress observe the new deadline.
type term struct {
	context.Context // the request's original context, canceled when the client disconnects
	done            chan struct{}
	timer           *time.Timer
	unwatch         func() bool

	mu  sync.Mutex
	at  time.Time // zero means no deadline
	err error
}

func newTerm(ctx context.Context, at time.Time) *term {
	t := &term{Context: ctx, done: make(chan struct{})}
	t.timer = time.AfterFunc(time.Hour, t.tick)
	t.move(at)
	t.unwatch = context.AfterFunc(ctx, func() { t.Err() })
	return t
}

// setDeadline changes the deadline. It returns false if the context is already done.
func (t *term) move(at time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.at = at; at.IsZero() {
		t.timer.Stop()
	} else {
		t.timer.Reset(time.Until(at))
	}
	return t.err == nil
}

func (t *term) tick() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.at.IsZero() && !time.Now().Before(t.at) { // the deadline may have changed just as the timer fired
		t.end(context.DeadlineExceeded)
	}
}

func (t *term) cancel() {
	t.unwatch()
	t.timer.Stop()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.end(context.Canceled)
}

// cancelLocked marks the context as done with err. The caller must hold mu.
func (t *term) end(err error) {
	if t.err == nil {
		t.err = err
		close(t.done)
	}
}

// Deadline implements context.Context.
func (t *term) Deadline() (time.Time, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.at, !t.at.IsZero()
}

// Done implements context.Context.
func (t *term) Done() <-chan struct{} { return t.done }

// Err implements context.Context.
func (t *term) Err() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.Context.Err(); err != nil {
		t.end(err)
	}
	return t.err
}
