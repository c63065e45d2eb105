package lock

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/davlock"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// fakeGroup is an in-memory RaftGroup of two nodes, in which n1 is always the leader. Tests with real clusters and
// injected faults are in package node.
type fakeGroup struct {
	mu          sync.Mutex
	index       uint64
	table       *davlock.StateMachine
	applied     chan struct{}
	beforeApply func() // if set, runs once before the next command is applied
}

func (g *fakeGroup) Do(_ context.Context, o []byte) (op.Result, error) {
	g.mu.Lock()
	before := g.beforeApply
	g.beforeApply = nil
	g.mu.Unlock()
	if before != nil {
		before()
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	g.index++
	at := time.Duration(time.Now().UnixNano())
	g.table.Advance(at)
	close(g.applied)
	g.applied = make(chan struct{})
	return g.table.Apply(g.index, at, o), nil
}

func (g *fakeGroup) Read(ctx context.Context, o []byte, _ bool) (op.Result, error) {
	return g.table.Read(o), ctx.Err()
}

func (g *fakeGroup) Applied() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.applied
}

func (*fakeGroup) Leader() string                     { return "n1" }
func (*fakeGroup) Leading() (uint64, bool)            { return 7, true }
func (*fakeGroup) Members() (voters, others []string) { return []string{"n1", "n2"}, nil }

type synctestClock struct{}

func (synctestClock) Now() clock.Reading {
	return clock.Reading{Boot: time.Duration(time.Now().UnixNano())}
}

// withLeader runs test in a synctest bubble against the Cluster of the leader, n1. peerReply supplies the reply of n2
// when the leader queries its leases.
func withLeader(t *testing.T, peerReply func() ([]byte, error), test func(t *testing.T, c *Cluster)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		log := &fakeGroup{table: davlock.New(), applied: make(chan struct{})}
		c := NewCluster(false)
		c.SetDeps(ClusterDeps{Group: log, Table: log.table, Clock: synctestClock{}, Log: slog.New(slog.DiscardHandler), Call: func(ctx context.Context, to string, request []byte) ([]byte, error) {
			if to == "n1" {
				return c.HandleRPC(ctx, "n1", request)
			}
			return peerReply()
		}})

		var running sync.WaitGroup
		running.Go(func() { _ = c.Run(ctx, func() {}) })
		time.Sleep(time.Second)
		test(t, c)
		stop()
		running.Wait()
	})
}

// A release RPC can overtake the acquire RPC for the same lease. The leader must then not grant the lease.
func TestReleaseBeforeAcquireGrantsNoLease(t *testing.T) {
	withLeader(t, noLeases, func(t *testing.T, c *Cluster) {
		claim := Claim{Targets: []Target{{"/s", false, AccessWrite}}}
		for _, request := range [][]byte{encodeRelease(7), encodeAcquire(7, claim)} {
			if _, err := c.HandleRPC(t.Context(), "n2", request); err != nil {
				t.Fatal(err)
			}
		}

		start := time.Now()
		release, _, err := c.Acquire(t.Context(), claim)
		if err != nil {
			t.Fatal(err)
		}

		release()
		if took := time.Since(start); took > time.Second {
			t.Errorf("path became available only after %v", took)
		}
	})
}

// noLeases is the reply of a node without leases to a new leader's query.
func noLeases() ([]byte, error) { return encodeLeases(nil), nil }

// wantLeaseValid renews a lease on behalf of n2 and fails the test if the leader refuses.
func wantLeaseValid(t *testing.T, c *Cluster, id uint64) {
	t.Helper()
	if a, err := c.HandleRPC(t.Context(), "n2", encodeRenew([]uint64{id})); err != nil || !bytes.Equal(a, leaseReply{term: 7, fences: []uint64{c.Table.Fence()}}.encode()) {
		t.Errorf("lease %d was not renewed: %q, %v", id, a, err)
	}
}

// An acquire RPC whose reply was lost may have been processed, or may reach the leader after its retry was granted. It
// must neither block the retry nor revoke the retry's lease.
func TestAcquireRetriesSafelyAfterLostReply(t *testing.T) {
	withLeader(t, noLeases, func(t *testing.T, c *Cluster) {
		synctest.Wait()
		call, first := c.Call, []byte(nil)
		c.Call = func(ctx context.Context, to string, request []byte) ([]byte, error) {
			a, err := call(ctx, to, request)
			if first == nil {
				first = request
				return nil, errors.New("connection lost")
			}
			return a, err
		}

		claim, start := Claim{Targets: []Target{{"/s", false, AccessWrite}}}, time.Now()
		release, _, err := c.Acquire(t.Context(), claim)
		if took := time.Since(start); err != nil || took > time.Second {
			t.Fatalf("Acquire returned after %v: %v", took, err)
		}
		defer release()

		over, end := context.WithCancel(t.Context())
		end()
		if _, err := c.HandleRPC(over, "n1", first); err != nil {
			t.Fatal(err)
		}
		if b, err := c.HandleRPC(t.Context(), "n2", encodeAcquire(9, claim)); err != nil || b[0] != statusRetry {
			t.Errorf("reply to a competing node = %q, %v; want statusRetry", b, err)
		}
	})
}

// A lease that is granted again under the same ID must survive the revocation of the expired one.
func TestRegrantedLeaseSurvivesRevocation(t *testing.T) {
	withLeader(t, noLeases, func(t *testing.T, c *Cluster) {
		hold := func() {
			if b, err := c.HandleRPC(t.Context(), "n2", encodeAcquire(7, Claim{Targets: []Target{{"/s", false, AccessWrite}}})); err != nil || b[0] != statusOK {
				t.Errorf("leader replied %q, %v; want statusOK", b, err)
			}
		}

		hold()
		again, log := false, c.Group.(*fakeGroup)
		log.mu.Lock()
		log.beforeApply = func() { hold(); again = true }
		log.mu.Unlock()
		synctest.Sleep(revokeAfter + time.Second)

		if !again {
			t.Fatal("fencing token was not advanced for the expired lease")
		}
		wantLeaseValid(t, c, 7)
	})
}

// A writer must learn that its lease has expired before the path can be reassigned. A new leader that has queried the
// node reassigns it immediately, the old leader one second later.
func TestExpiredLeaseNotifiesWriter(t *testing.T) {
	for name, hangs := range map[string]bool{"new leader queries": false, "renewal hangs": true} {
		t.Run(name, func(t *testing.T) {
			withLeader(t, noLeases, func(t *testing.T, c *Cluster) {
				synctest.Wait()
				var partitioned, lost atomic.Bool
				call := c.Call
				c.Call = func(ctx context.Context, to string, request []byte) ([]byte, error) {
					if !partitioned.Load() {
						return call(ctx, to, request)
					}
					if hangs {
						<-ctx.Done()
					}
					return nil, errors.New("network partition")
				}

				time.Sleep(100 * time.Millisecond) // so that the lease expires between two ticks
				release, _, err := c.Acquire(t.Context(), Claim{Targets: []Target{{"/s", false, AccessWrite}}, Lost: func() { lost.Store(true) }})
				if err != nil {
					t.Fatal(err)
				}
				defer release()

				partitioned.Store(true)
				time.Sleep(leaseTTL - 50*time.Millisecond)
				if lost.Load() {
					t.Error("lease was lost before it expired")
				}

				time.Sleep(100 * time.Millisecond)
				if !hangs {
					if b, err := c.HandleRPC(t.Context(), "n2", encodeQuery(8)); err != nil || !bytes.Equal(b, encodeLeases(nil)) {
						t.Errorf("leases reported to the new leader = %q, %v; want none", b, err)
					}
				}
				if !lost.Load() {
					t.Error("writer was not notified that its lease expired")
				}
			})
		})
	}
}

// Any message from another node is either rejected or survives a round trip through the encoder.
func FuzzRPCRoundTrip(f *testing.F) {
	f.Add(encodeAcquire(7, Claim{Principal: "ann", Tokens: []string{"t"}, Targets: []Target{{"/s/a", true, AccessMembers}}}))
	f.Add(leaseReply{status: statusBlocked, term: 3, changed: 9, fences: []uint64{1, 300}, locks: []Lock{{Path: "/s", Href: "/h"}}}.encode())
	f.Add(encodeLeases([]*writeLease{{id: 5, targets: []Target{{"/s", false, AccessWrite}}}}))
	f.Add(encodeRenew([]uint64{1, 2}))

	f.Fuzz(func(t *testing.T, b []byte) {
		if a, err := decodeReply(b); err == nil {
			again, err := decodeReply(a.encode())
			if a.locks = a.locks[:min(len(a.locks), maxReportedLocks)]; err != nil || !reflect.DeepEqual(a, again) {
				t.Errorf("%+v round-trips to %+v, %v", a, again, err)
			}
		}
		if held, err := decodeLeases(b); err == nil {
			for id, targets := range held {
				again, err := decodeLeases(encodeLeases([]*writeLease{{id: id, targets: targets}}))
				if err != nil || !reflect.DeepEqual(again[id], targets) {
					t.Errorf("%+v round-trips to %+v, %v", targets, again, err)
				}
			}
		}

		r := op.NewReader(b)
		id, c := readClaim(&r)
		if again := encodeAcquire(id, c)[1:]; r.Done() && len(again) == len(b) && !bytes.Equal(again, b) {
			t.Errorf("%x is re-encoded as %x", b, again)
		}
	})
}

// All RPCs of a node share one connection with a limited number of workers. Blocked acquire RPCs must not use up the
// workers and delay lease renewals.
func TestBlockedWritersDoNotDelayRenewals(t *testing.T) {
	withLeader(t, noLeases, func(t *testing.T, c *Cluster) {
		release, _, err := c.Acquire(t.Context(), Claim{Targets: []Target{{"/s", true, AccessWrite}}})
		if err != nil {
			t.Fatal(err)
		}
		defer release()

		workers := make(chan bool, 1024)
		send := func(request []byte) {
			workers <- true
			defer func() { <-workers }()
			if _, err := c.HandleRPC(t.Context(), "n2", request); err != nil {
				t.Error(err)
			}
		}

		var writers sync.WaitGroup
		defer writers.Wait()
		for i := range uint64(1100) {
			writers.Go(func() {
				send(encodeAcquire(i+1, Claim{Targets: []Target{{fmt.Sprintf("/s/%d", i), false, AccessWrite}}}))
			})
		}

		synctest.Wait()
		start := time.Now()
		send(encodeRenew(nil))
		send(encodeAcquire(2000, Claim{Targets: []Target{{"/other", false, AccessWrite}}}))
		if took := time.Since(start); took > 100*time.Millisecond {
			t.Errorf("RPCs of a node with many blocked writers took %v", took)
		}
		wantLeaseValid(t, c, 2000) // uncontended, so it was granted
	})
}
