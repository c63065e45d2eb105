package cachefsm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/internal/store"
	"github.com/cohortd/cohort/cachefsm/op"
)

var errFull = errors.New("no space left on device")

// fullDisk is a store whose log writes or stable store writes can be made to fail.
type fullDisk struct {
	raft.LogStore
	raft.StableStore
	log, stable atomic.Bool
}

func (d *fullDisk) StoreLogs(ls []*raft.Log) error {
	if d.log.Load() {
		return errFull
	}
	return d.LogStore.StoreLogs(ls)
}

func (d *fullDisk) Set(key, val []byte) error {
	if d.stable.Load() {
		return errFull
	}
	return d.StableStore.Set(key, val)
}

func (d *fullDisk) SetUint64(key []byte, val uint64) error {
	if d.stable.Load() {
		return errFull
	}
	return d.StableStore.SetUint64(key, val)
}

// withFullDisks gives each node a fullDisk and records it in disks.
func withFullDisks(disks map[string]*fullDisk) func(*Options) {
	return func(o *Options) {
		id := o.ID
		o.faults = func(d *store.Backends) {
			disks[id] = &fullDisk{LogStore: d.LogStore, StableStore: d.StableStore}
			d.LogStore, d.StableStore = disks[id], disks[id]
		}
	}
}

// waitExit waits for a node's Run to return and returns its error.
func (c *testCluster) waitExit(id string) error {
	c.t.Helper()
	m := c.nodes[id]
	delete(c.nodes, id)
	select {
	case err := <-m.done:
		c.w.isolate(id)
		return err
	case <-time.After(time.Minute):
		c.t.Fatalf("Run on %s did not return after its disk failed", id)
		return nil
	}
}

// A leader whose disk is full loses leadership, and no acknowledged write is lost.
func TestLeaderWithFullDiskLosesNoAcknowledgedWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disks := map[string]*fullDisk{}
		r := startCluster(t, 3, withFullDisks(disks))
		leader := r.waitLeader()
		var c counterResults
		var callers sync.WaitGroup

		for i := range 16 {
			m := r.nodes[fmt.Sprintf("n%d", i%3+1)]
			callers.Go(func() {
				for range 40 {
					ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
					res, err := m.g.Do(ctx, inc("k"))
					cancel()
					c.record(res, err)
					time.Sleep(5 * time.Millisecond)
				}
			})
		}

		time.Sleep(50 * time.Millisecond)
		disks[leader.id].log.Store(true)
		failed := time.Now()
		if err := r.waitExit(leader.id); !errors.Is(err, errFull) {
			t.Errorf("Run on the full disk = %v, want its error", err)
		}
		if took := time.Since(failed); took > 100*time.Millisecond {
			t.Errorf("the leader stopped %v after its disk failed, want 100ms at most", took)
		}

		callers.Wait()
		next := r.waitLeader()
		final := r.read(next.id, cache.Get("c", "k"), true).Num
		t.Logf("%d acknowledged, %d unknown, %d rejected, counter %d", len(c.got), c.unknown, c.refused, final)
		c.check(t, final)
	})
}

func TestFollowerWithFullDiskShutsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disks := map[string]*fullDisk{}
		r := startCluster(t, 3, withFullDisks(disks))
		f := r.follower()
		disks[f.id].log.Store(true)
		leader := r.waitLeader()

		for i := range 10 {
			if res := r.do(leader.id, inc("k")); res.Num != int64(i+1) {
				t.Fatalf("increment %d = %+v", i+1, res)
			}
		}
		if err := r.waitExit(f.id); !errors.Is(err, errFull) {
			t.Errorf("Run on the full disk = %v, want its error", err)
		}
	})
}

// raft panics if it cannot store a term. The group must shut down without crashing the process.
func TestTermWriteFailureShutsDownGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disks := map[string]*fullDisk{}
		r := startCluster(t, 3, withFullDisks(disks))
		leader := r.waitLeader()
		f := r.follower()
		disks[f.id].stable.Store(true)
		r.kill(leader.id)
		if err := r.waitExit(f.id); !errors.Is(err, errFull) {
			t.Errorf("Run = %v, want the disk's error", err)
		}
	})
}

// raft never resolves the bootstrap future if the disk fails. This test runs in real time, because synctest would
// report the blocked goroutine as a deadlock.
func TestBootstrapFailsOnFullDisk(t *testing.T) {
	disks := map[string]*fullDisk{}
	r := newTestCluster(t, withFullDisks(disks))
	r.start("n1")
	disks["n1"].stable.Store(true)
	if err := r.nodes["n1"].g.Bootstrap([]string{"n1"}); !errors.Is(err, errFull) {
		t.Errorf("Bootstrap = %v, want the disk's error", err)
	}
	if err := r.waitExit("n1"); !errors.Is(err, errFull) {
		t.Errorf("Run = %v, want the disk's error", err)
	}
}

// A group with on-disk stores recovers its state, including client sessions, after a restart.
func TestGroupRecoversStateAfterRestart(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "cache")
	open := func(boot uint64) (*Group, func()) {
		g, err := Open(Options{Name: "cache", ID: "n1", Incarnation: boot, Dir: dir, Timeout: 100 * time.Millisecond, StateMachine: cache.New(), SnapshotEvery: 50})
		if err != nil {
			t.Fatal(err)
		}

		ctx, cancel := context.WithCancel(context.Background())
		var running sync.WaitGroup
		running.Go(func() {
			if err := g.Run(ctx, func() {}); err != nil {
				t.Errorf("Run = %v", err)
			}
		})
		return g, func() { cancel(); running.Wait() }
	}

	must := func(r op.Result, err error) op.Result {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return r
	}

	for boot := range uint64(3) {
		g, stop := open(boot + 1)
		if g.HasState() != (boot > 0) {
			t.Errorf("boot %d: HasState = %v", boot, g.HasState())
		}
		if err := g.Bootstrap([]string{"n1"}); err != nil {
			t.Fatal(err)
		}

		must(g.Do(t.Context(), cache.Define(cache.Spec{Name: "c", Items: 10})))
		for i := range 60 {
			if r := must(g.Do(t.Context(), inc("k"))); r.Num != int64(boot)*60+int64(i)+1 {
				t.Fatalf("boot %d: increment %d = %+v", boot, i, r)
			}
		}

		if boot == 0 {
			if err := g.raft.Snapshot().Error(); err != nil {
				t.Fatal(err)
			}
		}
		if r := must(g.Read(t.Context(), cache.Get("c", "k"), true)); r.Num != int64(boot+1)*60 {
			t.Errorf("boot %d: Get = %+v", boot, r)
		}
		stop()
	}
}

func TestOpenFailsWhenDirectoryIsInUse(t *testing.T) {
	dir := t.TempDir()
	g, err := Open(Options{Name: "cache", ID: "n1", Dir: dir, StateMachine: cache.New()})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Open(Options{Name: "cache", ID: "n1", Dir: dir, StateMachine: cache.New()}); err == nil {
		t.Error("the same directory was opened twice")
	}
	if err := g.Close(); err != nil {
		t.Error(err)
	}
}

// forEachStore runs test in a synctest bubble for each named log store: memory or bolt. The function keep
// configures a node to use that store.
func forEachStore(t *testing.T, names []string, test func(t *testing.T, keep func(*Options))) {
	for _, name := range names {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			synctest.Test(t, func(t *testing.T) {
				test(t, func(o *Options) {
					if name != "memory" {
						o.Dir = filepath.Join(dir, o.ID)
					}
				})
			})
		})
	}
}

// If a node crashes during bootstrap, between storing the term and the first entry, the next start can bootstrap again.
func TestBootstrapSucceedsAfterInterruptedAttempt(t *testing.T) {
	forEachStore(t, []string{"bolt"}, func(t *testing.T, keep func(*Options)) {
		disks := map[string]*fullDisk{}
		full := withFullDisks(disks)
		r := newTestCluster(t, func(o *Options) { keep(o); full(o) })
		r.start("n1")
		disks["n1"].log.Store(true)

		if err := r.nodes["n1"].g.Bootstrap([]string{"n1"}); !errors.Is(err, errFull) {
			t.Errorf("Bootstrap = %v, want the disk's error", err)
		}
		if err := r.waitExit("n1"); !errors.Is(err, errFull) {
			t.Errorf("Run = %v, want the disk's error", err)
		}

		r.w.heal()
		again := r.start("n1")
		if again.g.HasState() {
			t.Error("HasState = true after a failed bootstrap")
		}
		if err := again.g.Bootstrap([]string{"n1"}); err != nil {
			t.Fatal(err)
		}
		r.do("n1", cache.Define(cache.Spec{Name: "c", Items: 10}))
	})
}

// A deposed leader has uncommitted entries. After they are truncated, it must be able to restart repeatedly.
func TestDeposedLeaderRestartsAfterLogTruncation(t *testing.T) {
	forEachStore(t, []string{"bolt"}, func(t *testing.T, keep func(*Options)) {
		r := startCluster(t, 3, keep)
		old, other := r.waitLeader(), r.follower()
		r.w.isolate(old.id)
		if _, err := old.g.Do(r.ctx(500*time.Millisecond), inc("phantom")); err == nil {
			t.Fatal("a partitioned leader acknowledged a write")
		}

		r.do(other.id, inc("k"))
		r.w.heal()
		r.do(old.id, inc("k"))
		r.waitSameIndex()

		for range 2 {
			r.kill(old.id)
			old = r.start(old.id)
			r.do(old.id, inc("k"))
			r.waitSameIndex()
		}
	})
}

// A follower that keeps falling behind does not block log compaction.
func TestCatchUpProgressRequiresShrinkingLag(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		p := catchUpProgress{index: 100, lag: math.MaxUint64}
		for i := range uint64(10) {
			time.Sleep(time.Minute)
			p = p.advance(100+i, 200+2*i)
		}

		if p.index != 109 || p.at.Sub(start) != time.Minute {
			t.Errorf("%+v: falling behind counts as progress", p)
		}
		if p = p.advance(200, 220); time.Since(p.at) != 0 {
			t.Errorf("%+v: catching up does not count as progress", p)
		}
	})
}

// A deposed leader may be elected again. A snapshot must have cleared its uncommitted entries by then, or it would
// replicate them.
func TestSnapshotInstallDiscardsUncommittedEntries(t *testing.T) {
	forEachStore(t, []string{"memory", "bolt"}, func(t *testing.T, keep func(*Options)) {
		r := startCluster(t, 3, func(o *Options) { o.SnapshotEvery = 40; keep(o) })
		old, other := r.waitLeader(), r.follower()
		r.w.isolate(old.id)
		if _, err := old.g.Do(r.ctx(500*time.Millisecond), inc("phantom")); err == nil {
			t.Fatal("a partitioned leader acknowledged a write")
		}

		for range 100 {
			r.do(other.id, inc("k"))
		}
		time.Sleep(20 * time.Second) // wait for a snapshot and log compaction
		if first, _ := r.waitLeader().g.disk.FirstIndex(); first < 50 {
			t.Fatalf("first log index is still %d, so no follower will need a snapshot", first)
		}

		r.w.heal()
		r.do(old.id, inc("k"))
		r.waitSameIndex()
		var l raft.Log

		for i := range old.g.raft.LastIndex() {
			if old.g.disk.GetLog(i, &l) == nil && bytes.Contains(l.Data, []byte("phantom")) {
				t.Errorf("entry %d is uncommitted but still in the old leader's log", i)
			}
		}
	})
}

// An abandoned connection may deliver its snapshot long after a newer connection did, and the entries acknowledged
// since must survive. A delayed snapshot of the same term is discarded; one of the next term is read.
func TestDelayedSnapshotKeepsAcknowledgedEntries(t *testing.T) {
	forEachStore(t, []string{"memory", "bolt"}, func(t *testing.T, keep func(*Options)) {
		r := startCluster(t, 3, keep)
		for later := range uint64(2) {
			leader, f := r.waitLeader(), r.follower()
			r.do(leader.id, inc("k"))
			r.takeSnapshot(leader)
			late := r.openSnapshot(leader)
			r.do(leader.id, inc("k"))
			r.waitSameIndex()

			if err := late(f, later); err != nil {
				t.Fatal(err)
			}
			r.do(f.id, inc("k"))
			r.wantCount(f, 3*int64(later+1))
		}
	})
}

// A duplicate or older snapshot is also harmless to a follower whose log starts after an installed snapshot.
func TestDuplicateSnapshotIsHarmless(t *testing.T) {
	forEachStore(t, []string{"memory", "bolt"}, func(t *testing.T, keep func(*Options)) {
		r := startCluster(t, 3, func(o *Options) {
			if o.ID == "n1" { // the other nodes take no snapshots, which could be newer than those they receive
				o.SnapshotEvery = 40
			}
			keep(o)
		})

		r.transfer("n1")
		leader, f := r.waitLeader(), r.follower()
		r.do(leader.id, inc("k"))
		r.takeSnapshot(leader)
		older := r.openSnapshot(leader)
		r.w.isolate(f.id)
		for range 100 {
			r.do(leader.id, inc("k"))
		}

		time.Sleep(20 * time.Second) // wait for log compaction
		twice := r.openSnapshot(leader)
		r.w.heal()
		r.do(leader.id, inc("k"))
		r.waitSameIndex()

		if err := twice(f, 0); err != nil {
			t.Fatal(err)
		}
		r.do(leader.id, inc("k"))
		r.waitSameIndex()
		older(f, 0) // it is either rejected or harmless
		r.do(leader.id, inc("k"))
		r.wantCount(f, 104)
	})
}

func (c *testCluster) takeSnapshot(on *testNode) {
	c.t.Helper()
	if err := on.g.raft.Snapshot().Error(); err != nil {
		c.t.Fatal(err)
	}
}

// openSnapshot opens a node's latest snapshot and returns a function that sends it to another node, possibly much
// later. later is added to the sender's term.
func (c *testCluster) openSnapshot(leader *testNode) (send func(to *testNode, later uint64) error) {
	c.t.Helper()
	all, err := leader.g.disk.Snapshots.List()
	if err != nil {
		c.t.Fatal(err)
	}

	meta, state, err := leader.g.disk.Snapshots.Open(all[0].ID)
	if err != nil {
		c.t.Fatal(err)
	}

	return func(f *testNode, later uint64) error {
		defer state.Close()
		late := &raft.InstallSnapshotRequest{
			RPCHeader:       raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(leader.id), Addr: []byte(leader.id)},
			SnapshotVersion: meta.Version, Term: leader.g.raft.CurrentTerm() + later, LastLogIndex: meta.Index, LastLogTerm: meta.Term,
			Configuration: raft.EncodeConfiguration(meta.Configuration), ConfigurationIndex: meta.ConfigurationIndex, Size: meta.Size,
		}
		return leader.g.trans.(*raftTransport).NetworkTransport.InstallSnapshot(raft.ServerID(f.id), serverAddress(f.id, f.id), late, &raft.InstallSnapshotResponse{}, state)
	}
}

func (c *testCluster) wantCount(on *testNode, want int64) {
	c.t.Helper()
	c.waitSameIndex()
	if res := c.read(on.id, cache.Get("c", "k"), false); res.Num != want {
		c.t.Errorf("local counter = %+v, want %d", res, want)
	}
}
