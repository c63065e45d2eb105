package limiter

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/cachefsm/ratelimit"
	"github.com/cohortd/cohort/internal/sys/clock"
)

const (
	returnInterval = ratelimit.TokenLifetime // the longest time between returns
	returnTimeout  = time.Second             // the state machine ignores a later return
	// finalReturnTimeout is how long the return of unused tokens can delay a shutdown or a reload.
	finalReturnTimeout = 250 * time.Millisecond

	maxReadingAge = time.Millisecond
)

// prefetcher holds the prefetched tokens of this node, and returns those that are not spent.
type prefetcher struct {
	keys     atomic.Pointer[hotKeys] // nil unless run is running, because nothing else returns tokens
	wake     chan struct{}           // signals that held has a new batch
	sending  chan struct{}           // signals that a prefetch op is about to be submitted
	readings readingCache

	mu   sync.Mutex
	held []*batch // not yet returned
}

// readingCache saves the system calls of a clock reading for most tokens. It is safe for concurrent use.
type readingCache struct{ last atomic.Pointer[cachedReading] }

type cachedReading struct {
	clock.Reading
	mono time.Time // taken before Reading
	wall int64     // the same instant in Unix nanoseconds
}

// now returns a reading of c that is at most maxReadingAge old. Go's monotonic clock stops during a suspend, but the wall
// clock does not, so a reading is reused only if it is recent on both. Setting the wall clock just causes a new reading.
func (r *readingCache) now(c clock.Clock) clock.Reading {
	recent := func(age time.Duration) bool { return age >= 0 && age < maxReadingAge }
	last, t := r.last.Load(), time.Now()
	if last == nil || !recent(t.Sub(last.mono)) || !recent(time.Duration(t.UnixNano()-last.wall)) {
		last = &cachedReading{c.Now(), t, t.UnixNano()}
		r.last.Store(last)
	}
	return last.Reading
}

// decidePrefetched decides a request for a hot key, by spending a token or by a debit that also fetches the next batch.
// If ok is false, the request needs an ordinary decision. No request ever waits for the prefetch of another.
func (l *Limiter) decidePrefetched(ctx context.Context, start time.Time, charges []charge, checks []ratelimit.Check) (d ratelimit.Decision, ok bool, err error) {
	keys := l.prefetcher.keys.Load()
	if keys == nil {
		return d, false, nil
	}
	id := hotID(checks)
	batches, want := keys.observe(id, start)
	if want > 0 {
		if l.cluster.Counts.CanPrefetch(checks) {
			d, b, err := l.prefetch(ctx, start, charges, checks, want)
			keys.fetched(id, b, start, time.Now())
			return d, true, err
		}
		keys.fetched(id, nil, start, start)
	}
	for _, b := range batches {
		if b == nil || b.left.Load() <= 0 || !b.grant.Covers(checks) {
			continue
		}
		if d, ok = b.spend(l.prefetcher.readings.now(l.cluster.Clock)); ok {
			for _, c := range charges {
				c.limit.prefetched.Add(1)
			}
			break
		}
	}
	return d, ok, nil
}

// prefetch debits one request and takes up to want tokens. The batch is nil if there are none.
func (l *Limiter) prefetch(ctx context.Context, start time.Time, charges []charge, checks []ratelimit.Check, want int64) (d ratelimit.Decision, b *batch, err error) {
	var grant *ratelimit.Grant
	sent := l.cluster.Clock.Now()
	signal(l.prefetcher.sending)
	// If a disconnect canceled the wait, a client could make a shared key lose a whole batch with each request.
	err = l.await(context.WithoutCancel(ctx), start, func(ctx context.Context) (err error) {
		d, grant, err = l.cluster.Counts.Prefetch(ctx, checks, want)
		return err
	})
	if grant == nil {
		return d, nil, err
	}
	for _, c := range charges {
		c.limit.prefetches.Add(1)
	}
	b = newBatch(grant, sent)
	l.prefetcher.hold(b)
	return d, b, nil
}

func (p *prefetcher) hold(b *batch) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.held = append(p.held, b)
	signal(p.wake)
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// release closes the batches that match, and returns their unused tokens and the number of batches that remain.
func (p *prefetcher) release(match func(*batch) bool) (unused []ratelimit.Unused, remaining int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.held = slices.DeleteFunc(p.held, func(b *batch) bool {
		if !match(b) {
			return false
		}
		unused = append(unused, b.close())
		return true
	})
	return unused, len(p.held)
}

// run returns the unused tokens of finished batches until ctx is done, and then all others. It has no timer while it
// holds no batch. A return that is due soon is submitted at the same time as a prefetch, so that both usually share
// one log entry and its disk syncs.
func (p *prefetcher) run(ctx context.Context, c Cluster, log *slog.Logger) {
	// If a return fails, the tokens stay counted, which errs on the side of refusing.
	giveBack := func(ctx context.Context, timeout time.Duration, unused []ratelimit.Unused) error {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		err := c.Counts.Return(ctx, unused)
		if err != nil {
			log.Debug("failed to return prefetched tokens", "err", err)
		}
		return err
	}
	var tick <-chan time.Time
	var failed []ratelimit.Unused // the last return, which the end of ctx may have interrupted; repeating it is harmless
	var last time.Time            // when tick was started
	returnFinished := func() {
		now := c.Clock.Now()
		unused, remaining := p.release(func(b *batch) bool { return b.finished(now) })
		if tick = nil; remaining > 0 {
			tick, last = time.After(returnInterval), time.Now()
		}
		if failed = nil; giveBack(ctx, returnTimeout, unused) != nil {
			failed = unused
		}
	}
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-p.wake:
			if tick == nil {
				tick, last = time.After(returnInterval), time.Now()
			}
		case <-p.sending:
			if time.Since(last) >= returnInterval/2 {
				returnFinished()
			}
		case <-tick:
			returnFinished()
		}
	}
	p.keys.Store(nil)
	unused, _ := p.release(func(*batch) bool { return true })
	_ = giveBack(context.WithoutCancel(ctx), finalReturnTimeout, append(unused, failed...))
}
