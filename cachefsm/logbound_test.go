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

	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/internal/store"
)

const (
	testLogBudget = 1 << 20
	testPageSize  = 30_000
)

// boundedCluster is a cluster of three voters with the options of the cache group.
type boundedCluster struct {
	pacedCluster
	installed *atomic.Int64 // snapshots that all nodes have received
	written   int           // pages
}

func startBoundedCluster(t *testing.T, budget int64) *boundedCluster {
	c := &boundedCluster{installed: new(atomic.Int64)}
	c.testCluster = startCluster(t, 3, func(o *Options) {
		o.PaceClients = true
		o.LogBudget = budget
		o.StateMachine = restoreCounter{o.StateMachine.(*cache.StateMachine), c.installed}
	})
	c.lead = c.waitLeader()
	return c
}

// writeSteadily writes pages to the given number of keys at 20 per second, and calls check after each, until check returns false.
func (c *boundedCluster) writeSteadily(keys int, check func() bool) {
	for more := true; more; more = check() {
		c.do(c.lead.id, cache.Update("c", fmt.Sprint(c.written%keys), make([]byte, testPageSize), 0))
		c.written++
		time.Sleep(50 * time.Millisecond)
	}
}

// steadyRate is the bytes per second of writeSteadily.
const steadyRate = 20 * testPageSize

// storedBytes reads the log, so it does not depend on the sizes that the store has recorded.
func storedBytes(g *Group) (bytes int64) {
	last, _ := g.disk.LastIndex()
	var l raft.Log
	for index := last; g.disk.ReadLog(index, &l) == nil; index-- {
		bytes += int64(len(l.Data))
	}
	return bytes
}

// slack is what writeSteadily can add between two checks of the log.
const slack = 4 * testPageSize

func TestLogStaysWithinBudgetThatGrowsWithSnapshot(t *testing.T) {
	for _, keys := range []int{1, 100} {
		synctest.Test(t, func(t *testing.T) {
			c := startBoundedCluster(t, testLogBudget)
			budget := max(testLogBudget, int64(keys*(testPageSize+200)))
			snapshots := map[uint64]bool{}
			c.writeSteadily(keys, func() bool {
				for id, m := range c.nodes {
					if got, limit := storedBytes(m.g), budget+testLogBudget/2+slack; got > limit {
						t.Fatalf("%d keys: the log of %s has %d bytes, want at most %d", keys, id, got, limit)
					}
				}
				snapshots[c.lead.g.bound.snapshotIndex()] = true
				return c.written < 500
			})

			// The first snapshots are smaller, because the cache is still filling.
			if limit := 3 + 500*testPageSize/int(budget); len(snapshots) > limit {
				t.Errorf("%d keys: the leader took %d snapshots, want at most %d", keys, len(snapshots), limit)
			}
			if n := c.installed.Load(); n > 0 {
				t.Errorf("%d keys: followers that keep up were sent %d snapshots", keys, n)
			}
		})
	}
}

func TestFollowerWithTwiceTheRateOfWritesNeedsOneSnapshot(t *testing.T) {
	addresses := map[string]func(id, name string) raft.ServerAddress{"future voter": serverAddress, "client": clientAddress}
	for name, address := range addresses {
		for _, delay := range []int{0, 50, 95} { // pages since the latest snapshot, of the 100 that cause the next one
			t.Run(fmt.Sprint(name, " ", delay), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := startBoundedCluster(t, testLogBudget)
					c.writeSteadily(100, func() bool { return c.written < 120 })
					previous := c.lead.g.bound.snapshotIndex()
					c.writeSteadily(100, func() bool { return c.lead.g.bound.snapshotIndex() == previous })
					end := c.written + delay
					c.writeSteadily(100, func() bool { return c.written < end })

					c.w.setBandwidth("new", 2*steadyRate)
					c.addNonvoter("new", address)
					end = c.written + 400
					c.writeSteadily(100, func() bool { return c.written < end })

					if lag := c.lead.g.raft.LastIndex() - c.nodes["new"].g.raft.AppliedIndex(); lag > 3 {
						t.Errorf("the follower still lacks %d entries", lag)
					}
					if n := c.installed.Load(); n != 1 {
						t.Errorf("the follower was sent %d snapshots, want 1", n)
					}
				})
			})
		}
	}
}

func TestTooSlowFollowerNeitherGrowsLogNorDelaysOthers(t *testing.T) {
	for _, role := range []string{"voter", "client"} {
		t.Run(role, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := startBoundedCluster(t, testLogBudget)
				c.addNonvoter("fast", clientAddress)
				c.addNonvoter("client", clientAddress)
				slow := map[string]string{"voter": c.follower().id, "client": "client"}[role]
				c.w.setBandwidth(slow, steadyRate*3/4)

				start := time.Now()
				c.writeSteadily(30, func() bool {
					if got, limit := storedBytes(c.lead.g), int64(retainedBudgets*testLogBudget+slack); got > limit {
						t.Fatalf("the log has %d bytes, want at most %d", got, limit)
					}
					if lag := c.lead.g.raft.LastIndex() - c.nodes["fast"].g.raft.LastIndex(); lag > 1 {
						t.Fatalf("the fast client lacks %d entries", lag)
					}
					return c.written < 800
				})

				if took := time.Since(start); took > 800*55*time.Millisecond {
					t.Errorf("the writes took %v", took)
				}
				if n := c.installed.Load(); n < 2 {
					t.Errorf("the slow follower was sent %d snapshots, so it was not too slow", n)
				}
				c.waitSameIndex()
			})
		})
	}
}

// openSnapshots is a snapshot store that records which snapshots are open.
type openSnapshots struct {
	raft.SnapshotStore
	open sync.Map // the index of the snapshot, by reader
}

func (s *openSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, data, err := s.SnapshotStore.Open(id)
	if err != nil {
		return nil, nil, err
	}

	r := &snapshotReader{ReadCloser: data, store: s}
	s.open.Store(r, meta.Index)
	return meta, r, nil
}

// distinct returns how many different snapshots are open.
func (s *openSnapshots) distinct() int {
	indexes := map[any]bool{}
	for _, index := range s.open.Range {
		indexes[index] = true
	}
	return len(indexes)
}

type snapshotReader struct {
	io.ReadCloser
	store *openSnapshots
}

func (r *snapshotReader) Close() error {
	r.store.open.Delete(r)
	return r.ReadCloser.Close()
}

// A deleted snapshot occupies the disk for as long as it is open.
func TestSlowAndLostClientsKeepFewSnapshotsOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &boundedCluster{installed: new(atomic.Int64)}
		c.testCluster = startCluster(t, 1, func(o *Options) {
			o.LogBudget = 3 * testLogBudget // lasts longer than the transport takes to send its buffer
			o.StateMachine = restoreCounter{o.StateMachine.(*cache.StateMachine), c.installed}
			o.faults = func(b *store.Backends) { b.Snapshots = &openSnapshots{SnapshotStore: b.Snapshots} }
		})
		c.lead = c.waitLeader()
		snapshots := c.lead.g.disk.Snapshots.(*openSnapshots)

		const clients = 8
		peak := 0
		for i := range clients + 2 {
			end := c.written + 110
			c.writeSteadily(100, func() bool {
				peak = max(peak, snapshots.distinct())
				return c.written < end
			})
			if id := fmt.Sprint("slow", i); i < clients {
				c.w.setBandwidth(id, steadyRate/8)
				c.addNonvoter(id, clientAddress)
			}
		}

		// The two latest, the oldest, and those whose next read is about to fail.
		if peak > 5 || c.installed.Load() == 0 {
			t.Errorf("%d snapshots were open at once, and %d were installed; want at most 5, and at least one", peak, c.installed.Load())
		}

		for i := range clients {
			c.w.isolate(fmt.Sprint("slow", i))
		}
		time.Sleep(time.Minute)
		if n := snapshots.distinct(); n > 0 {
			t.Errorf("%d snapshots are open for unreachable clients", n)
		}
	})
}

// A batch of 64 such pages takes longer than the RPC timeout.
func TestFollowerThatMissedLargePagesCatchesUpOverSlowLink(t *testing.T) {
	for name, budget := range map[string]int64{"with a snapshot": CacheLogBudget, "without a snapshot": 1 << 30} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := startBoundedCluster(t, budget)
				voter := c.follower()
				c.w.isolate(voter.id)
				page := make([]byte, 1_000_000)
				for i := range 70 {
					c.do(c.lead.id, cache.Update("c", fmt.Sprint(i%10), page, 0))
				}
				time.Sleep(10 * time.Second)

				c.w.setBandwidth(voter.id, 100_000_000/8)
				c.w.heal()
				time.Sleep(10 * time.Second)
				if got, want := voter.g.raft.AppliedIndex(), c.lead.g.raft.LastIndex(); got < want {
					t.Errorf("the voter has %d of %d entries", got, want)
				}
				if n := c.installed.Load(); (n > 0) != (budget == CacheLogBudget) {
					t.Errorf("the voter was sent %d snapshots", n)
				}
			})
		})
	}
}

// The follower applies and trims entries whose acknowledgment is lost, and the leader sends them again.
func TestFollowerAcceptsRepeatedEntriesThatItHasTrimmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startBoundedCluster(t, 1<<30)
		c.kill(c.follower().id)
		c.configure = func(o *Options) { o.LogBudget = 100 }
		c.writePages(20, 1000)

		leader := c.lead.g.trans.(*raftTransport)
		c.addNonvoter("new", serverAddress)
		c.waitSameIndex()
		follower := c.nodes["new"].g
		eventually(t, "the follower has trimmed its log", func() bool { return !follower.disk.HasEntry(15) })

		last := c.lead.g.raft.LastIndex()
		for _, end := range []uint64{5, 12, last} {
			request := &raft.AppendEntriesRequest{
				RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(c.lead.id), Addr: []byte(serverAddress(c.lead.id, c.lead.id))},
				Term:      c.lead.g.raft.CurrentTerm(), PrevLogEntry: 5, PrevLogTerm: c.lead.g.raft.CurrentTerm(), LeaderCommitIndex: last,
			}
			for index := uint64(6); index <= end; index++ {
				l := new(raft.Log)
				mustSucceed(t, c.lead.g.disk.ReadLog(index, l))
				request.Entries = append(request.Entries, l)
			}

			var response raft.AppendEntriesResponse
			mustSucceed(t, leader.NetworkTransport.AppendEntries("new", serverAddress("new", "new"), request, &response))
			if !response.Success {
				t.Errorf("the follower has rejected the entries 6 to %d", end)
			}
		}

		c.do("new", inc("k"))
		c.wantCount(c.nodes["new"], 1)
	})
}

// receiveSnapshot makes a snapshot at index the latest one, as raft does before it restores a received snapshot.
func receiveSnapshot(t *testing.T, g *Group, index uint64) {
	t.Helper()
	snapshots := g.disk.GuardedSnapshots(time.Second, func() {})
	sink, err := snapshots.Create(raft.SnapshotVersionMax, index, g.raft.CurrentTerm(), raft.Configuration{}, 1, g.trans)
	mustSucceed(t, err)
	mustSucceed(t, sink.Close())
}

// Store.IsMonotonic compares that entry. Without it, a repeated snapshot would discard the log.
func TestTrimKeepsEntryOfSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startBoundedCluster(t, 100)
		c.writePages(3, 1000)
		time.Sleep(time.Second)
		for range 2 {
			c.do(c.lead.id, inc("k")) // these are within the budget
		}
		time.Sleep(time.Second)

		for id, m := range c.nodes {
			if first, _ := m.g.disk.FirstIndex(); first != m.g.bound.snapshotIndex() {
				t.Errorf("the log of %s starts at %d, want the index %d of its snapshot", id, first, m.g.bound.snapshotIndex())
			}
		}
	})
}

func TestTrimKeepsEntriesThatAreNotAppliedYet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startBoundedCluster(t, 100)
		g := c.lead.g
		applied := g.raft.AppliedIndex()
		c.w.isolate(c.lead.id)
		for range 5 {
			g.raft.Apply(entryOf(0, chunkOf("a", 1, make([]byte, 1000))), 0)
		}
		synctest.Wait()

		receiveSnapshot(t, g, applied+100)
		time.Sleep(3 * logCheckInterval)
		if first, _ := g.disk.FirstIndex(); first != applied {
			t.Errorf("the log starts at %d, want the applied index %d", first, applied)
		}
	})
}

// This test uses real time, because goroutines that wait for a mutex stop virtual time.
func TestTrimWaitsForRestoreInBackground(t *testing.T) {
	dir := t.TempDir()
	gate := make(chan error)
	var budget int64
	var lastApplied uint64
	c := startCluster(t, 1, func(o *Options) {
		o.Timeout = 50 * time.Millisecond
		o.Dir = dir
		o.LogBudget = budget
		o.RestoreInBackground = true
		o.LastApplied = lastApplied
		o.StateMachine = gatedRestore{cache.New(), gate}
	})

	c.takeSnapshot(c.nodes["n1"])
	for range 20 {
		c.do("n1", inc("k"))
	}
	lastApplied = c.nodes["n1"].g.LastApplied()
	c.kill("n1")

	// As the leader, the node counts the entries as applied while the replay has not read them yet.
	budget = 100
	g := c.start("n1").g
	eventually(t, "raft has passed the entries on", func() bool { return g.raft.AppliedIndex() > lastApplied })
	receiveSnapshot(t, g, lastApplied)
	_ = g.Compact(t.Context()) // trims at once

	close(gate)
	if r := c.do("n1", inc("k")); r.Num != 21 {
		t.Errorf("the counter is %d, want 21", r.Num)
	}
}

func TestCompactShortensOnlyLargeLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startBoundedCluster(t, testLogBudget)
		g := c.lead.g
		c.writeSteadily(1, func() bool { return c.written < 10 })
		mustSucceed(t, g.Compact(t.Context()))
		if g.disk.LatestSnapshot() != nil {
			t.Error("a small log has caused a snapshot")
		}

		c.writeSteadily(1, func() bool { return c.written < 30 })
		c.addNonvoter("client", clientAddress) // the last entry is no write
		mustSucceed(t, g.Compact(t.Context()))
		if got := storedBytes(g); g.bound.snapshotIndex() < g.LastApplied() || got > testLogBudget/2+slack {
			t.Errorf("the log has %d bytes, and the snapshot is at %d of %d", got, g.bound.snapshotIndex(), g.LastApplied())
		}
	})
}

func TestCompactReturnsAtItsDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, func(o *Options) {
			o.LogBudget = testLogBudget
			o.faults = func(b *store.Backends) { b.Snapshots = slowWriteSnapshotStore{b.Snapshots, make(chan struct{}, 10)} }
		})
		c.do("n1", cache.Update("c", "k", make([]byte, testLogBudget*3/4), 0))
		synctest.Wait() // the write can return before raft advances its applied index, up to which Compact counts

		if err := c.nodes["n1"].g.Compact(c.ctx(100 * time.Millisecond)); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Compact = %v, want a timeout", err)
		}
	})
}
