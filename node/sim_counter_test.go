// Simulation harness: a replicated counter, and the check of its history.

package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
	routercache "github.com/cohortd/cohort/internal/gateway/actions/cache"
)

// inc increments a counter through this machine's node, as a routing rule would.
func (m *simMachine) inc(key string) (int64, error) {
	n := m.running()
	if n == nil {
		return 0, errDead
	}
	ctx, cancel := context.WithTimeout(context.Background(), m.w.opTimeout)
	defer cancel()
	return n.caches.Math(ctx, "c", key, routercache.Add, 1, 0)
}

func (c *simCluster) mustInc(b *simMachine, key string) {
	c.t.Helper()
	if _, err := b.inc(key); err != nil {
		c.t.Fatalf("at %v: %s: inc %s: %v\n%s", c.now(), b.name, key, err, c.state())
	}
}

// count reads a counter through b with a linearizable read.
func (c *simCluster) count(b *simMachine, key string) int64 {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	item, err := b.running().caches.Get(ctx, "c", key, true)
	if err != nil {
		c.t.Fatalf("at %v: %s: get %s: %v\n%s", c.now(), b.name, key, err, c.state())
	}
	return item.Number
}

// wantNoWrite checks that cache operations on b fail with NoQuorum by the caller's deadline.
func (c *simCluster) wantNoWrite(b *simMachine) {
	c.t.Helper()
	const timeout = 2 * time.Second
	for _, verb := range []string{"inc", "set", "get"} {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		start := time.Now()
		a, err := b.running().caches.Do(ctx, api.CacheRequest{Verb: verb, Key: "nowhere", Value: []byte("x")})
		cancel()
		var apiErr *api.Error
		if !errors.As(err, &apiErr) || apiErr.Kind != api.NoQuorum {
			c.t.Errorf("at %v: %s: %s without a quorum = %+v, %v; want a NoQuorum error", c.now(), b.name, verb, a, err)
		}
		if took := time.Since(start); took > timeout+10*time.Millisecond {
			c.t.Errorf("at %v: %s: %s without a quorum took %v, want %v", c.now(), b.name, verb, took, timeout)
		}
	}
}

// counterHistory records the outcomes of concurrent increments of one counter.
type counterHistory struct {
	mu         sync.Mutex
	acks       []incrementAck
	unknown    int // may or may not have been applied
	refused    int // definitely not applied
	unanswered int // the node died before it responded
}

// incrementAck is one successful increment, with the times of its request and response.
type incrementAck struct {
	value          int64
	sent, received time.Time
	by             string
}

// flood increments a counter from concurrent callers on the given machines. stop waits for the callers and returns
// their history.
func (c *simCluster) flood(callers int, key string, on ...*simMachine) (stop func() *counterHistory) {
	ctx, cancel := context.WithCancel(context.Background())
	t := &counterHistory{}
	var wg sync.WaitGroup
	for i := range callers {
		wg.Go(func() {
			b := on[i%len(on)]
			for ctx.Err() == nil {
				t.call(b, key)
				time.Sleep(c.opInterval)
			}
		})
	}

	end := func() {
		cancel()
		wg.Wait()
	}
	c.t.Cleanup(end) // in case the test fails before it calls stop

	return func() *counterHistory {
		end()
		return t
	}
}

func (h *counterHistory) call(b *simMachine, key string) {
	n, asked := b.running(), time.Now()
	if n == nil {
		return
	}
	value, err := b.inc(key)
	h.mu.Lock()
	defer h.mu.Unlock()

	switch {
	case b.running() != n:
		h.unanswered++ // a dead process cannot deliver its result
	case err == nil:
		h.acks = append(h.acks, incrementAck{value, asked, time.Now(), b.name})
	case errors.Is(err, cachefsm.ErrOutcomeUnknown):
		h.unknown++
	default:
		h.refused++
	}
}

func (h *counterHistory) String() string {
	return fmt.Sprintf("%d acknowledged, %d unknown, %d refused, %d unanswered", len(h.acks), h.unknown, h.refused, h.unanswered)
}

// check verifies the history against the counter's final value: the returned values are unique and consistent with
// real-time order, and no increment was lost or applied twice.
func (h *counterHistory) check(w *simCluster, final int64) {
	w.t.Helper()
	slices.SortFunc(h.acks, func(a, b incrementAck) int { return int(a.value - b.value) })
	var next time.Time // earliest response with a higher value
	for i, now := range slices.Backward(h.acks) {
		if i > 0 && h.acks[i-1].value == now.value {
			w.t.Errorf("%s and %s both received %d", h.acks[i-1].by, now.by, now.value)
		}
		if !next.IsZero() && next.Before(now.sent) {
			w.t.Errorf("%s received %d, but a higher value was returned before its request", now.by, now.value)
		}

		if next.IsZero() || now.received.Before(next) {
			next = now.received
		}
	}

	lower := int64(len(h.acks))
	if upper := lower + int64(h.unknown+h.unanswered); final < lower || final > upper {
		w.t.Errorf("the counter holds %d, want %d to %d (%v)", final, lower, upper, h)
	}
	if lower == 0 {
		w.t.Errorf("no increment succeeded: %v", h)
	}
}
