//go:build simulation && !race

package node

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

// Most gateways of a fleet have no allowance, so admissions from memory and committed ones compete for the same keys.
func TestFleetKeepsLimitsDuringRollingReplacement(t *testing.T) {
	runSim(t, func(w *simCluster) {
		const size, wave = 32, 8
		log := &logBuffer{}
		if !*logs {
			w.log = slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelWarn}))
		}
		w.rules = withLimits("name=second,rate=10/s", "name=minute,rate=100/m", "name=hour,rate=5000/h")
		w.startReady(3, withFleetDisk)
		f := &fleet{w: w}
		f.grow(size)

		f.wantHolders("second", 3)
		f.wantHolders("minute", 12)
		f.wantHolders("hour", size)
		for _, b := range w.live() {
			if h := b.clusterHealth(); len(h.Problems) > 0 {
				w.t.Errorf("%s reports %+v, want no problem", b.name, h.Problems)
			}
		}

		const ms = time.Millisecond
		clients := []*fleetClient{
			{path: "/second/half", limit: 10, period: time.Second, size: 1, pause: 200 * ms, perKey: 1000},
			{path: "/second/half-burst", limit: 10, period: time.Second, size: 5, pause: time.Second, perKey: 1000},
			{path: "/minute/half", limit: 100, period: time.Minute, size: 10, pause: 200 * ms, perKey: 50},
			{path: "/second/over", limit: 10, period: time.Second, size: size, pause: 400 * ms, perKey: 5 * size, exceeds: true},
			{path: "/minute/over", limit: 100, period: time.Minute, size: 75, pause: 600 * ms, perKey: 225, exceeds: true},
		}
		ctx, stop := context.WithCancel(w.t.Context())
		var load sync.WaitGroup
		defer load.Wait()
		defer stop()
		for _, c := range clients {
			load.Go(func() { c.run(ctx, f) })
		}

		time.Sleep(2 * time.Second)
		for range size / wave {
			f.grow(wave)
			f.shrink(wave)
		}
		time.Sleep(2 * time.Second)
		stop()
		load.Wait()

		for _, c := range clients {
			c.check(w.t)
		}
		for line := range strings.Lines(log.String()) {
			if strings.Contains(line, "allowance") {
				w.t.Fatalf("want no warning about allowances, got %s", line)
			}
		}
	})
}

// withFleetDisk gives a machine the write latency of a cloud volume.
func withFleetDisk(b *simMachine) { b.disk.setLatency(4 * time.Millisecond) }

// fleet is a pool of gateways behind a round-robin load balancer.
type fleet struct {
	w *simCluster

	mu   sync.Mutex
	pool []*simMachine // oldest first; only the test's goroutine changes it
	next int
}

func (f *fleet) pick() *simMachine {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.next++
	return f.pool[f.next%len(f.pool)]
}

// grow starts n gateways, and adds them to the pool once they are ready.
func (f *fleet) grow(n int) {
	added := f.w.startGateways(n, withFleetDisk)

	f.mu.Lock()
	defer f.mu.Unlock()
	f.pool = append(f.pool, added...)
}

// shrink removes the n oldest gateways from the pool, and stops them.
func (f *fleet) shrink(n int) {
	f.mu.Lock()
	removed := f.pool[:n]
	f.pool = f.pool[n:]
	f.mu.Unlock()

	time.Sleep(600 * time.Millisecond) // a request near its limit can wait for 500 ms
	stopTogether(removed...)
}

// wantHolders makes every gateway busy with a limit. It checks that want of them admit from memory, and that the rest
// were refused an allowance.
func (f *fleet) wantHolders(limit string, want int) {
	f.w.t.Helper()
	var wg sync.WaitGroup
	for _, b := range f.pool {
		wg.Go(func() {
			for i := range 10 {
				b.wantStatuses(fmt.Sprintf("/%s/%s-%d", limit, b.name, i), "200")
				time.Sleep(30 * time.Millisecond)
			}
		})
	}
	wg.Wait()

	var holders, refused int
	for _, b := range f.pool {
		for _, l := range b.running().limiter.List() {
			if l.Name == limit && l.AllowedFromMemory > 0 {
				holders++
			}
			if l.Name == limit && l.AllowanceRefused {
				refused++
			}
		}
	}
	if holders != want || refused != len(f.pool)-want {
		f.w.t.Errorf("limit %s: %d gateways have an allowance and %d have none, want %d and %d", limit, holders, refused, want, len(f.pool)-want)
	}
}

// fleetClient sends bursts of requests to a fleet, and records the responses.
type fleetClient struct {
	path    string // without the number of the key
	limit   int    // admissions per period
	period  time.Duration
	size    int           // requests per burst
	pause   time.Duration // between bursts
	perKey  int           // requests after which the client uses a new key
	exceeds bool          // the client sends more than its limit, instead of half of it

	requests []*fleetRequest
}

type fleetRequest struct {
	start, end time.Duration
	status     int
}

// run sends requests until ctx is done, and then waits for their responses.
func (c *fleetClient) run(ctx context.Context, f *fleet) {
	var wg sync.WaitGroup
	defer wg.Wait()

	for ctx.Err() == nil {
		for range c.size {
			path := fmt.Sprintf("%s-%d", c.path, len(c.requests)/c.perKey)
			r := &fleetRequest{start: f.w.now()}
			c.requests = append(c.requests, r)
			wg.Go(func() {
				r.status = f.pick().get(path)
				r.end = f.w.now()
			})
		}
		clock.Sleep(ctx, c.pause)
	}
}

// check fails the test if a request has failed, or was wrongly admitted or refused.
func (c *fleetClient) check(t *testing.T) {
	t.Helper()
	statuses := map[int]int{}
	for _, r := range c.requests {
		statuses[r.status]++
	}
	peak := 0
	for ofKey := range slices.Chunk(c.requests, c.perKey) {
		peak = max(peak, peakAdmissions(ofKey, c.period))
	}
	t.Logf("%s: responses by status %v, at most %d admissions per key and period", c.path, statuses, peak)

	expected := statuses[http.StatusOK]
	if c.exceeds {
		expected += statuses[http.StatusTooManyRequests]
	}
	if expected != len(c.requests) {
		t.Errorf("%s: %d requests failed or were wrongly refused", c.path, len(c.requests)-expected)
	}
	if c.exceeds && peak != c.limit {
		t.Errorf("%s: up to %d admissions within %v, want %d", c.path, peak, c.period, c.limit)
	}
}

// peakAdmissions returns the largest number of admitted requests that both started and ended within one period.
func peakAdmissions(requests []*fleetRequest, period time.Duration) (peak int) {
	for _, first := range requests {
		inside := 0
		for _, r := range requests {
			if r.status == http.StatusOK && r.start >= first.start && r.end < first.start+period {
				inside++
			}
		}
		peak = max(peak, inside)
	}
	return peak
}
