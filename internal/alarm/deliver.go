package alarm

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/internal/alarm/report"
)

// maxQueued is the capacity of an alarm's delivery queue.
const mostWaiting = 256

// alarm is one notification channel at run time, with its deduplicator, delivery queue and counters.
type alarm struct {
	spec    Spec
	tell    tell
	prepare func(report.Event) report.Event
	log     *slog.Logger

	mu   sync.Mutex
	gate *gate

	queue chan report.Event

	raised, delivered, repeated, dropped, failed atomic.Uint64
}

func (a *alarm) raise(e report.Event) {
	a.raised.Add(1)
	if e.At.IsZero() {
		e.At = time.Now()
	}
	a.mu.Lock()
	verdict := a.gate.admit(time.Now(), e)
	a.mu.Unlock()
	switch verdict {
	case passes:
		a.push(e)
	case counted:
		a.repeated.Add(1)
	case tooMany:
		a.dropped.Add(1)
	}
}

func (a *alarm) push(e report.Event) {
	if byClients(e) && len(a.queue) >= mostWaiting/2 { // reserve half of the queue for events that clients cannot trigger
		a.dropped.Add(1)
		return
	}
	select {
	case a.queue <- e:
	default:
		a.dropped.Add(1)
	}
}

// run delivers queued events. After ctx is done, it continues until the queue is empty or flushCtx is done.
func (a *alarm) run(ctx, last context.Context) {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for last.Err() == nil {
		ending := ctx.Err() != nil
		timer.Reset(a.sum(ending))
		if ending && len(a.queue) == 0 {
			return
		}
		select {
		case e := <-a.queue:
			a.deliver(ctx, last, e)
		case <-timer.C:
		case <-ctx.Done():
		}
	}
	if n := len(a.queue); n > 0 {
		a.dropped.Add(uint64(n))
		a.log.Warn("dropped undelivered alarm events at shutdown", "alarm", a.spec.Name, "events", n)
	}
}

// enqueueSummaries queues the duplicate summaries that are due, or all of them, and returns the time until the next
// one.
func (a *alarm) sum(all bool) time.Duration {
	now := time.Now()
	a.mu.Lock()
	sums, next := a.gate.due(now, all)
	a.mu.Unlock()
	for _, e := range sums {
		a.push(e)
	}
	return next
}

const (
	mostTries = 8
	firstWait = time.Second
	mostWait  = time.Minute // caps the backoff; a server can request a longer delay
)

// deliver sends one event, retrying with exponential backoff. Once ctx is done, it starts at most one more attempt.
func (a *alarm) deliver(ctx, last context.Context, e report.Event) {
	e = a.prepare(e)
	wait := firstWait
	for try := 1; ; try++ {
		ending := ctx.Err() != nil
		err := a.tell(last, e)
		var no *refusal
		refused := errors.As(err, &no)
		switch {
		case err == nil:
			a.delivered.Add(1)
			return
		case try == mostTries, refused && no.final, ending, last.Err() != nil:
			a.failed.Add(1)
			a.log.Warn("alarm not delivered", "alarm", a.spec.Name, "err", err, "attempts", try, "text", e.Text)
			return
		case refused && no.wait > 0:
			pause(ctx, no.wait)
		default:
			pause(ctx, wait)
		}
		wait = min(2*wait, mostWait)
	}
}

func pause(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}
