package cachefsm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/sys/clock"
)

func TestWritesReplicateToAllNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		for i, id := range []string{"n1", "n2", "n3", "n1"} {
			if res := r.do(id, inc("k")); res.Num != int64(i+1) {
				t.Errorf("increment %d, on %s = %+v", i+1, id, res)
			}
		}

		for id := range r.nodes {
			if res := r.read(id, cache.Get("c", "k"), true); res.Num != 4 {
				t.Errorf("linearizable Get on %s = %+v, want 4", id, res)
			}
			time.Sleep(time.Second)
			if res := r.read(id, cache.Get("c", "k"), false); res.Num != 4 {
				t.Errorf("local Get on %s a second later = %+v, want 4", id, res)
			}
		}
	})
}

// The leader dies while 64 callers on all nodes increment a counter. No two callers get the same value, and an
// unacknowledged increment is applied at most once.
func TestLeaderFailureUnderLoadAppliesOpsAtMostOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		leader := r.waitLeader()
		var c counterResults
		var callers sync.WaitGroup
		stop := make(chan struct{})

		for i := range 64 {
			m := r.nodes[fmt.Sprintf("n%d", i%3+1)]
			callers.Go(func() {
				for {
					select {
					case <-stop:
						return
					default:
					}

					ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
					res, err := m.g.Do(ctx, inc("k"))
					cancel()
					c.record(res, err)
					time.Sleep(time.Duration(i%7+1) * time.Millisecond) // let virtual time advance
					if errors.Is(err, ErrClosed) {
						return
					}
				}
			})
		}

		time.Sleep(500 * time.Millisecond)
		r.kill(leader.id)
		time.Sleep(5 * time.Second)
		close(stop)
		callers.Wait()
		next := r.waitLeader()
		final := r.read(next.id, cache.Get("c", "k"), true).Num
		t.Logf("%d acknowledged, %d unknown, %d rejected, counter %d", len(c.got), c.unknown, c.refused, final)

		c.check(t, final)
		if c.unknown > 64 || len(c.got) < 1000 {
			t.Errorf("%d acknowledged and %d unknown; want thousands, and at most one for each caller", len(c.got), c.unknown)
		}
	})
}

// The reply to a forwarded batch is lost after the commit. The retry must return the original result.
func TestRetryAfterLostReplyIsAppliedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		f := r.follower()
		lost := 0
		r.w.change(func() {
			r.w.dropReply = func(from, _ string, kind uint8) bool {
				r.w.mu.Lock()
				defer r.w.mu.Unlock()
				if kind != kinds.Apply || lost >= 2 {
					return false
				}
				lost++
				return from == f.id
			}
		})

		if res := r.do(f.id, inc("k")); res.Num != 1 {
			t.Errorf("increment with two lost replies = %+v, want 1", res)
		}
		if res := r.do(f.id, inc("k")); res.Num != 2 || lost != 2 {
			t.Errorf("the next increment = %+v after %d lost replies, want 2 after 2", res, lost)
		}
		if s := f.g.Stats(); s.Retries < 2 {
			t.Errorf("%d retries, want two at least", s.Retries)
		}
	})
}

func TestRetryIsDeduplicatedAfterLeaderChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		leader := r.waitLeader()
		f := r.follower()
		r.w.change(func() {
			r.w.dropReply = func(from, to string, kind uint8) bool { return kind == kinds.Apply && from == f.id && to == leader.id }
		})

		var res op.Result
		var err error
		var caller sync.WaitGroup
		caller.Go(func() { res, err = f.g.Do(r.ctx(time.Minute), inc("k")) })
		time.Sleep(time.Second) // by now the op is committed but its reply was lost

		for id := range r.nodes {
			if id != leader.id && id != f.id {
				r.transfer(id)
			}
		}

		caller.Wait()
		if err != nil || res.Num != 1 {
			t.Errorf("Do = %+v, %v; want 1", res, err)
		}
		if res := r.read(f.id, cache.Get("c", "k"), true); res.Num != 1 {
			t.Errorf("counter = %d, want 1", res.Num)
		}
	})
}

// The reply is lost, and the retry goes to a new leader that received its state as a snapshot. It must deduplicate the
// retry using the sessions in the snapshot.
func TestRetryIsDeduplicatedAfterSnapshotInstall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var installed atomic.Int64
		r := startCluster(t, 3, func(o *Options) {
			if o.SnapshotEvery = 40; o.ID == "n3" {
				o.StateMachine = restoreCounter{o.StateMachine.(*cache.StateMachine), &installed}
			}
		})

		r.transfer("n1")
		r.do("n2", inc("k"))
		r.w.isolate("n3")
		r.w.change(func() {
			r.w.dropReply = func(from, to string, kind uint8) bool { return kind == kinds.Apply && from == "n2" && to == "n1" }
		})

		var res op.Result
		var err error
		var caller sync.WaitGroup
		caller.Go(func() { res, err = r.nodes["n2"].g.Do(r.ctx(10*time.Minute), inc("k")) })
		for i := range 300 {
			r.do("n1", inc(fmt.Sprint("other", i%10)))
		}

		time.Sleep(time.Minute) // wait for a snapshot and log compaction
		if first, _ := r.nodes["n1"].g.disk.FirstIndex(); first < 100 {
			t.Fatalf("first log index is still %d, so no follower will need a snapshot", first)
		}

		r.w.heal()
		r.waitSameIndex()
		if installed.Load() == 0 {
			t.Fatal("n3 did not receive a snapshot")
		}

		r.transfer("n3")
		caller.Wait()
		if err != nil || res.Num != 2 {
			t.Errorf("Do = %+v, %v; want 2, as when it was applied", res, err)
		}
		if res := r.read("n2", cache.Get("c", "k"), true); res.Num != 2 {
			t.Errorf("counter = %d, want 2", res.Num)
		}
	})
}

// suspendableClock is a boot clock that can jump forward, as it does across a system suspend while Go's monotonic clock
// does not.
type suspendableClock struct {
	bubbleClock
	slept *atomic.Int64
}

func (c suspendableClock) Now() clock.Reading {
	r := c.bubbleClock.Now()
	r.Boot += time.Duration(c.slept.Load())
	return r
}

// A node is suspended while it waits for a reply, or for a leader to retry with. Its session has expired when it
// resumes, so a retry would apply the write twice.
func TestNoRetryAfterLongSuspend(t *testing.T) {
	for name, cut := range map[string]bool{"during a call": false, "without a leader": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var slept atomic.Int64
				r := startCluster(t, 3, func(o *Options) { o.Clock = suspendableClock{o.Clock.(bubbleClock), &slept} })
				f := r.follower()
				var lost atomic.Bool

				r.w.change(func() {
					r.w.dropReply = func(from, _ string, kind uint8) bool {
						if from != f.id || kind != kinds.Apply || lost.Swap(true) {
							return false
						}
						if !cut {
							slept.Add(int64(2 * time.Hour))
						}
						return true
					}
				})

				var err error
				var caller sync.WaitGroup
				caller.Go(func() { _, err = f.g.Do(r.ctx(time.Minute), inc("k")) })

				if cut {
					time.Sleep(time.Second)
					r.w.isolate(f.id)
					time.Sleep(20 * time.Second)
					slept.Add(int64(2 * time.Hour))
					r.w.heal()
				}

				caller.Wait()
				if !errors.Is(err, ErrOutcomeUnknown) {
					t.Errorf("Do = %v, want ErrOutcomeUnknown", err)
				}
				if res := r.read(f.id, cache.Get("c", "k"), true); res.Num != 1 {
					t.Errorf("counter = %d, want 1", res.Num)
				}
			})
		})
	}
}

func TestForwardAfterLeaderChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		for i, to := range []string{"n2", "n3", "n1", "n2"} {
			r.transfer(to)
			start := time.Now()
			for _, id := range []string{"n1", "n2", "n3"} {
				r.do(id, inc("k"))
			}
			if d := time.Since(start); d > time.Second {
				t.Errorf("three increments after change %d took %v", i, d)
			}
		}

		if res := r.read("n1", cache.Get("c", "k"), true); res.Num != 12 {
			t.Errorf("counter = %d, want 12", res.Num)
		}
	})
}

// A node that forwards to the wrong leader is redirected to the right one.
func TestFollowerRedirectsToLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		r.transfer("n1")
		stale := *r.nodes["n2"].g.view.Load()
		stale.leader, stale.changed = "n3", make(chan struct{})
		r.nodes["n2"].g.view.Store(&stale)
		if res := r.do("n2", inc("k")); res.Num != 1 {
			t.Errorf("increment by a node with an outdated leader = %+v, want 1", res)
		}
	})
}

func TestMinorityHasNoLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		f := r.follower()
		r.w.isolate(f.id)

		for name, call := range map[string]func(context.Context) error{
			"Do":    func(ctx context.Context) error { _, err := f.g.Do(ctx, inc("k")); return err },
			"fresh": func(ctx context.Context) error { _, err := f.g.Read(ctx, cache.Get("c", "k"), true); return err },
		} {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			start := time.Now()
			err := call(ctx)
			cancel()
			if d := time.Since(start); !errors.Is(err, ErrNoLeader) || !errors.Is(err, context.DeadlineExceeded) || d > 5*time.Second {
				t.Errorf("%s in a minority = %v after %v; want ErrNoLeader within 5 s", name, err, d)
			}
		}

		if _, err := f.g.DoVia(r.ctx(time.Second), "", inc("k")); !errors.Is(err, ErrNoLeader) {
			t.Errorf("DoVia in a minority = %v, want ErrNoLeader", err)
		}

		// This op is never sent, so it must not be applied after the partition heals.
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		_, err := f.g.Do(ctx, inc("never"))
		cancel()
		if errors.Is(err, ErrOutcomeUnknown) || !errors.Is(err, ErrNoLeader) {
			t.Errorf("Do without a leader = %v; want ErrNoLeader with a known outcome", err)
		}

		r.w.heal()
		r.do(f.id, inc("k"))
		if res := r.read(f.id, cache.Get("c", "never"), true); res.Code != op.NotFound {
			t.Errorf("a rejected op was applied: %+v", res)
		}
	})
}

// Calls on a leader that loses its quorum also return by their deadlines.
func TestDoReportsUnknownOutcomeWhenLeaderLosesQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		leader := r.waitLeader()
		r.w.isolate(leader.id)
		ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
		defer cancel()

		_, err := leader.g.Do(ctx, inc("k"))
		if !errors.Is(err, ErrNoLeader) || !errors.Is(err, ErrOutcomeUnknown) {
			t.Errorf("Do = %v; want ErrNoLeader, and ErrOutcomeUnknown because it is in the log", err)
		}
		r.w.heal()
		r.waitLeader()
	})
}

func TestDoViaRelaysAroundPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		r.transfer("n1")
		r.w.blockOneWay("n2", "n1")
		if res, err := r.nodes["n2"].g.DoVia(r.ctx(time.Second), "", inc("k")); err == nil {
			t.Errorf("DoVia across a partition = %+v, want an error", res)
		}

		res, err := r.nodes["n2"].g.DoVia(r.ctx(time.Second), "n3", inc("k"))
		if err != nil || res.Num == 0 {
			t.Errorf("DoVia through n3 = %+v, %v", res, err)
		}

		for _, via := range []string{"", "n1", "n3"} {
			if res, err := r.nodes["n1"].g.DoVia(r.ctx(time.Second), via, inc("other")); err != nil || res.Code != op.OK {
				t.Errorf("DoVia(%q) on the leader = %+v, %v", via, res, err)
			}
		}
		r.w.heal()
	})
}

func TestFirstClusterIDProposalWins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		for _, id := range []string{"n2", "n1", "n3"} {
			got, err := r.nodes[id].g.ProposeClusterID(r.ctx(time.Second), "by-"+id)
			if err != nil || got != "by-n2" {
				t.Errorf("ProposeClusterID on %s = %q, %v; want the first proposal", id, got, err)
			}
		}

		time.Sleep(time.Second)
		for id, m := range r.nodes {
			if got := m.g.ClusterID(); got != "by-n2" {
				t.Errorf("ClusterID on %s = %q", id, got)
			}
		}
	})
}

func TestAppliedChannelClosesOnNextEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		time.Sleep(5 * time.Second)
		notice := r.nodes["n3"].g.Applied()
		select {
		case <-notice:
			t.Fatal("closed although nothing was applied")
		default:
		}

		r.do("n1", inc("k"))
		select {
		case <-notice:
		case <-time.After(time.Second):
			t.Error("the Applied channel was not closed after an entry was applied")
		}

		if res := r.read("n3", cache.Get("c", "k"), false); res.Num != 1 {
			t.Errorf("local Get after the notification = %+v", res)
		}
	})
}

func TestCampaignWinsWithoutElectionTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		leader := r.waitLeader()
		f := r.follower()
		r.waitSameIndex()
		r.w.isolate(leader.id) // campaign right away, before the follower's own heartbeat timeout starts an election
		start := time.Now()
		if err := f.g.Campaign(); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the candidate is the leader", func() bool { _, ok := f.g.Leading(); return ok })
		if d := time.Since(start); d > 500*time.Millisecond {
			t.Errorf("leading after %v; want at once, without an election timeout", d)
		}

		r.do(f.id, inc("k"))
		if err := f.g.Campaign(); err != nil {
			t.Errorf("Campaign of the leader = %v", err)
		}
	})
}

func TestOpTooLarge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 1, nil)
		if res := r.do("n1", make([]byte, op.MaxOp+1)); res.Code != op.TooBig {
			t.Errorf("Do of an op over the limit = %+v", res)
		}

		r.do("n1", cache.Define(cache.Spec{Name: "large", Items: 2, BlockSize: cache.MaxBlockSize}))
		if res := r.do("n1", cache.Set("large", "k", make([]byte, cache.MaxBlockSize), 0)); res.Code != op.OK {
			t.Errorf("Set of the largest value = %+v", res)
		}
		if res := r.read("n1", cache.Get("large", "k"), true); len(res.Bytes) != cache.MaxBlockSize {
			t.Errorf("Get of the largest value = %d bytes", len(res.Bytes))
		}
	})
}

func TestDoReturnsErrClosedOnShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t, nil)
		m := r.start("n1") // not bootstrapped, so there is never a leader
		var caller sync.WaitGroup
		caller.Go(func() {
			if _, err := m.g.Do(t.Context(), inc("k")); !errors.Is(err, ErrClosed) {
				t.Errorf("Do during shutdown = %v, want ErrClosed", err)
			}
		})

		time.Sleep(time.Second)
		r.stop()
		caller.Wait()
		if _, err := m.g.Do(t.Context(), inc("k")); !errors.Is(err, ErrClosed) {
			t.Errorf("Do after shutdown = %v, want ErrClosed", err)
		}
	})
}

// slowSnapshotFSM is a state machine whose Snapshot blocks Apply for a second.
type slowSnapshotFSM struct{ *cache.StateMachine }

func (s slowSnapshotFSM) Snapshot() func(io.Writer) error {
	time.Sleep(time.Second)
	return s.StateMachine.Snapshot()
}

// A leader shuts down while a committed entry is not yet applied. About half of the time, raft alone would never
// resolve its future.
func TestShutdownWaitsForCommittedChange(t *testing.T) {
	for name, change := range map[string]func(*Group) error{
		"write":  func(g *Group) error { _, err := g.Do(context.Background(), inc("k")); return err },
		"member": func(g *Group) error { return g.remove(context.Background(), "nobody") },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				for range 20 {
					r := startCluster(t, 1, func(o *Options) { o.StateMachine = slowSnapshotFSM{o.StateMachine.(*cache.StateMachine)} })
					g := r.nodes["n1"].g
					g.raft.Snapshot()
					time.Sleep(time.Millisecond)
					var err error
					var caller sync.WaitGroup
					caller.Go(func() { err = change(g) })
					time.Sleep(time.Millisecond)
					r.stop()

					if caller.Wait(); err != nil {
						t.Fatalf("committed change returned %v", err)
					}
				}
			})
		})
	}
}
