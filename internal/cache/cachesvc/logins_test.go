package cachesvc

import (
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/internal/testenv/memnet"
)

// slowStore is a Group whose writes take latency, and block completely between block and unblock.
type slowStore struct {
	table   *cachefsm.LocalStore
	latency time.Duration

	frozen bool // the state machine's clock does not advance

	mu      sync.Mutex
	blocked chan struct{} // nil unless blocked
}

func (s *slowStore) Do(ctx context.Context, o []byte) (op.Result, error) {
	s.mu.Lock()
	shut := s.blocked
	s.mu.Unlock()
	if shut != nil {
		select {
		case <-shut:
		case <-ctx.Done():
			return op.Result{}, ctx.Err()
		}
	}
	time.Sleep(s.latency)
	return s.table.Do(ctx, o)
}

func (s *slowStore) Read(ctx context.Context, o []byte, linearizable bool) (op.Result, error) {
	if linearizable {
		return op.Result{}, errors.New("unexpected linearizable read")
	}
	return s.table.Read(ctx, o, linearizable)
}

func (s *slowStore) Leader() string { return "n1" }

func (s *slowStore) Time() time.Duration {
	if s.frozen {
		return time.Hour
	}
	return time.Duration(time.Now().UnixNano())
}

func (s *slowStore) block() { s.mu.Lock(); s.blocked = make(chan struct{}); s.mu.Unlock() }

func (s *slowStore) unblock() { s.mu.Lock(); close(s.blocked); s.blocked = nil; s.mu.Unlock() }

// startLoginFailures runs a LoginFailures on its own slowStore. end stops it and waits for the final flush.
func startLoginFailures(t *testing.T) (f *LoginFailures, s *slowStore, end func()) {
	frozen := memnet.NewClock(1, time.Hour) // the system clock would keep running in real time
	frozen.Pause()
	s = &slowStore{table: cachefsm.NewLocalStore(cache.New(), frozen), latency: 5 * time.Millisecond}
	f = NewLoginFailures(s, func() int { return 3 }, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup

	wg.Go(func() {
		if err := f.Run(ctx, func() {}); err != nil {
			t.Errorf("run = %v", err)
		}
	})
	end = func() { cancel(); wg.Wait() }
	t.Cleanup(end)
	return f, s, end
}

func testKey(i int) (k auth.CounterKey) {
	binary.BigEndian.PutUint64(k[16:], uint64(i))
	return k
}

// Concurrent increments are each committed once, and the callers never block.
func TestLoginFailuresCommitOnceWithoutBlocking(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const callers, each, keys = 100, 300, 50
		f, s, end := startLoginFailures(t)
		var adding sync.WaitGroup
		for i := range callers {
			adding.Go(func() {
				for j := range each {
					before := time.Now()
					f.Add(testKey((i+j)%keys), time.Hour)
					f.Sum(testKey(j % keys))
					if took := time.Since(before); took > 0 {
						t.Errorf("Add and Sum took %v", took)
					}

					if j%10 == 0 {
						time.Sleep(37 * time.Millisecond)
					}
					if i == 0 && j == 100 {
						s.block()
					}

					if i == 0 && j == 200 {
						s.unblock()
					}
				}
			})
		}

		adding.Wait()
		end() // flushes the remaining increments
		var sum int64
		for i := range keys {
			n, ttl := f.Sum(testKey(i))
			if sum += n; ttl <= 0 || ttl > time.Hour+time.Second {
				t.Errorf("remaining TTL = %v, want up to an hour", ttl)
			}
		}

		if got := f.Stats(); sum != callers*each || got != (LoginFailureStats{Committed: callers * each}) {
			t.Errorf("the sums are %d, want %d; %+v", sum, callers*each, got)
		}
	})
}

// While commits are blocked, the pending keys are bounded. Dropped and expired increments are counted.
func TestLoginFailuresBoundPendingKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s, end := startLoginFailures(t)
		s.block()
		f.Add(testKey(-1), time.Hour)
		time.Sleep(stallTimeout + time.Second) // the first flush is now stalled
		if got := f.Divisor(); got != 3 {
			t.Errorf("Split = %d while commits are blocked, want 3", got)
		}

		for i := range maxPendingKeys + 100 {
			f.Add(testKey(i), time.Minute)
		}
		f.Add(testKey(0), time.Minute)
		if len(f.pending) != maxPendingKeys || f.Stats().Dropped != 100 {
			t.Errorf("%d keys pending, %+v; want %d, and 100 dropped", len(f.pending), f.Stats(), maxPendingKeys)
		}

		time.Sleep(2 * time.Minute)
		s.unblock()
		end()
		if got := f.Divisor(); got != 1 {
			t.Errorf("Split = %d after the flush, want 1", got)
		}
		if n, _ := f.Sum(testKey(-1)); n != 1 || f.Stats().Committed != 1 || f.Stats().Lost != maxPendingKeys+1 {
			t.Errorf("Sum = %d, %+v; want only the unexpired increment committed", n, f.Stats())
		}
	})
}

// Counts expire even though the state machine's clock stops without a quorum.
func TestLoginFailuresExpireWithoutQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s, _ := startLoginFailures(t)
		s.frozen = true
		f.Add(testKey(1), time.Minute)
		time.Sleep(time.Second)
		_, first := f.Sum(testKey(1))
		time.Sleep(50 * time.Second)

		if n, ttl := f.Sum(testKey(1)); n != 1 || (first-ttl).Round(time.Second) != 50*time.Second {
			t.Errorf("after 50 s: Sum = %d with TTL %v; the initial TTL was %v", n, ttl, first)
		}
		time.Sleep(12 * time.Second)
		if n, ttl := f.Sum(testKey(1)); n != 0 || ttl != 0 {
			t.Errorf("after expiry: Sum = %d with TTL %v", n, ttl)
		}
	})
}

// A shutdown without a quorum waits at most finalFlushTimeout.
func TestLoginFailuresFinalFlushTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s, end := startLoginFailures(t)
		s.block()
		f.Add(testKey(1), time.Hour)
		time.Sleep(time.Second)
		f.Add(testKey(2), time.Hour)
		start := time.Now()
		if end(); time.Since(start) > finalFlushTimeout {
			t.Errorf("shutdown took %v, want %v at most", time.Since(start), finalFlushTimeout)
		}
		if got := f.Stats(); got.Lost != 2 {
			t.Errorf("%+v, want 2 lost", got)
		}
		s.unblock()
	})
}

// BenchmarkLoginFailuresCheck measures the reads for one login of a client without failures, with the default throttle.
func BenchmarkLoginFailuresCheck(b *testing.B) {
	g, err := cachefsm.Open(cachefsm.Options{Name: "cache", ID: "n1", Incarnation: 1, StateMachine: cache.New()})
	if err != nil {
		b.Fatal(err)
	}
	defer g.Close()

	f := NewLoginFailures(g, func() int { return 1 }, slog.New(slog.DiscardHandler))
	b.ReportAllocs()
	for b.Loop() {
		f.Divisor()
		for i := range 5 {
			f.Sum(testKey(i))
		}
	}
}

// BenchmarkLoginFailuresAdd measures one Add. A failed login makes three.
func BenchmarkLoginFailuresAdd(b *testing.B) {
	f := NewLoginFailures(nil, nil, slog.New(slog.DiscardHandler))
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		f.Add(testKey(i%1000), time.Minute)
	}
}
