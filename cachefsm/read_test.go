package cachefsm

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
)

func TestLinearizableReadIsNeverStale(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		ids := []string{"n1", "n2", "n3"}
		n := int64(0)
		for round := range 30 {
			r.transfer(ids[round%3])
			for i := range 3 {
				n = r.do(ids[(round+i)%3], inc("k")).Num
				for _, id := range ids {
					if res := r.read(id, cache.Get("c", "k"), true); res.Num != n {
						t.Fatalf("round %d: linearizable Get on %s = %d after %d was acknowledged", round, id, res.Num, n)
					}
				}
			}
		}

		if s := r.waitLeader().g.Stats(); s.ReadRounds == 0 {
			t.Error("the leader never verified its term with a quorum")
		}
	})
}

// A partitioned leader that has not stepped down yet must not serve linearizable reads.
func TestPartitionedLeaderFailsLinearizableRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// With a long leader lease, the old leader keeps its role while the other nodes elect a new one.
		r := startCluster(t, 3, func(o *Options) { o.Timeout = 5 * time.Second })
		old := r.waitLeader()
		r.do(old.id, inc("k"))
		r.waitSameIndex() // otherwise the candidate might lack an entry
		r.w.isolate(old.id)
		f := r.nodes[map[string]string{"n1": "n2", "n2": "n3", "n3": "n1"}[old.id]]
		if err := f.g.Campaign(); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the majority has a new leader", func() bool { _, ok := f.g.Leading(); return ok })
		if res := r.do(f.id, inc("k")); res.Num != 2 {
			t.Fatalf("increment on the new leader = %+v", res)
		}
		if _, ok := old.g.Leading(); !ok {
			t.Fatal("the old leader already stepped down, so the test is ineffective")
		}
		if res := r.read(old.id, cache.Get("c", "k"), false); res.Num != 1 {
			t.Errorf("local Get on the old leader = %d; want the stale value 1", res.Num)
		}

		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		if res, err := old.g.Read(ctx, cache.Get("c", "k"), true); err == nil {
			t.Errorf("linearizable Get on the old leader = %+v, want an error", res)
		}

		r.w.heal()
		if res := r.read(old.id, cache.Get("c", "k"), true); res.Num != 2 {
			t.Errorf("linearizable Get after the heal = %d, want 2", res.Num)
		}
	})
}

// A deposed leader that can still query the voters learns of the newer term and fails the read.
func TestLinearizableReadFailsWhenVotersHaveNewerTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, func(o *Options) { o.Timeout = 5 * time.Second })
		old := r.waitLeader()
		r.do(old.id, inc("k"))
		r.waitSameIndex()
		r.w.change(func() { r.w.framesBypassFaults = true })
		r.w.isolate(old.id)
		f := r.nodes[map[string]string{"n1": "n2", "n2": "n3", "n3": "n1"}[old.id]]
		if err := f.g.Campaign(); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the majority has a new leader", func() bool { _, ok := f.g.Leading(); return ok })

		r.do(f.id, inc("k"))
		if _, ok := old.g.Leading(); !ok {
			t.Fatal("the old leader already stepped down, so the test is ineffective")
		}
		if res, err := old.g.Read(r.ctx(time.Second), cache.Get("c", "k"), true); err == nil {
			t.Errorf("linearizable Get on the old leader = %+v, want an error", res)
		}

		r.w.heal()
		if res := r.read(old.id, cache.Get("c", "k"), true); res.Num != 2 {
			t.Errorf("linearizable Get after the heal = %d, want 2", res.Num)
		}
	})
}

// Entries acknowledged by an earlier leader may be in a new leader's log but not yet applied. It must serve no read
// until its own first entry commits and applies them.
func TestNewLeaderAppliesEarlierEntriesBeforeReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		for round := range int64(20) {
			old := r.waitLeader()
			r.waitSameIndex()
			r.w.change(func() { r.w.framesBypassFaults, r.w.latency = true, 5*time.Millisecond })
			if n := r.do(old.id, inc("k")).Num; n != round+1 {
				t.Fatalf("increment %d = %d", round+1, n)
			}

			f := r.nodes[map[string]string{"n1": "n2", "n2": "n3", "n3": "n1"}[old.id]]
			eventually(t, f.id+" has the entry", func() bool { return f.g.raft.LastIndex() >= old.g.raft.LastIndex() })
			r.w.isolate(old.id)
			if err := f.g.Campaign(); err != nil {
				t.Fatal(err)
			}

			for range 2000 { // exercise the first moments of the new term
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				res, err := f.g.Read(ctx, cache.Get("c", "k"), true)
				cancel()
				if err == nil && res.Num != round+1 {
					t.Fatalf("linearizable Get on the new leader = %d, want %d", res.Num, round+1)
				}

				if _, ok := f.g.Leading(); ok && err == nil {
					break
				}
				time.Sleep(time.Millisecond)
			}

			r.w.change(func() { r.w.framesBypassFaults, r.w.latency = false, 0 })
			r.w.heal()
		}
	})
}

// Replies have a size limit, so reads of large values need several round trips.
func TestLargeReadsSpanSeveralReplies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		f := r.follower()
		value := make([]byte, cache.DefaultBlockSize)
		for i := range 64 {
			value[0] = byte(i)
			r.do(f.id, cache.Set("c", fmt.Sprint(i), value, 0))
		}

		var callers sync.WaitGroup
		for i := range 64 {
			callers.Go(func() {
				if res := r.read(f.id, cache.Get("c", fmt.Sprint(i)), true); len(res.Bytes) != len(value) || res.Bytes[0] != byte(i) {
					t.Errorf("Get %d = %d bytes", i, len(res.Bytes))
				}
			})
		}
		callers.Wait()
	})
}

// Linearizable reads add no log entries. The log grows only by clock ticks, and only while an expiry is pending.
func TestLinearizableReadsAddNoEntries(t *testing.T) {
	for name, expires := range map[string]time.Duration{"nothing expires": 0, "pending expiry": time.Hour} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := startCluster(t, 3, nil)
				r.do("n1", cache.Math("c", "k", cache.Inc, 7, expires))
				leader := r.waitLeader()
				time.Sleep(2500 * time.Millisecond) // halfway between two ticks
				before, ticks := leader.g.raft.LastIndex(), leader.g.Stats().Ticks
				var callers sync.WaitGroup

				for i := range 10 {
					m := r.nodes[fmt.Sprint("n", i%3+1)]
					callers.Go(func() {
						for range 100 {
							if res := r.read(m.id, cache.Get("c", "k"), true); res.Num != 7 {
								t.Errorf("linearizable Get on %s = %+v", m.id, res)
							}
							time.Sleep(50 * time.Millisecond)
						}
					})
				}

				callers.Wait()
				grown, ticked := leader.g.raft.LastIndex()-before, leader.g.Stats().Ticks-ticks
				t.Logf("1,000 reads, %d entries, %d of them ticks", grown, ticked)
				if grown != ticked || (ticked > 0) != (expires > 0) || ticked > 6 {
					t.Errorf("1,000 linearizable reads in 5 s added %d entries, %d of them ticks", grown, ticked)
				}
			})
		})
	}
}
