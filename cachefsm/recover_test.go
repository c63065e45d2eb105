package cachefsm

import (
	"bytes"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
)

// onDisk gives each node a data directory.
func onDisk(dir string, snapshotEvery int) func(*Options) {
	return func(o *Options) {
		o.Dir, o.SnapshotEvery = filepath.Join(dir, o.ID), snapshotEvery
		o.NodeName = func(id string) string { return "node-" + id }
	}
}

// openOffline opens the stored state of a stopped node.
func (c *testCluster) openOffline(id string) *OfflineGroup {
	c.t.Helper()
	o := Options{Name: "cache", ID: id, StateMachine: cache.New()}
	c.configure(&o)
	f, err := OpenOffline(o)
	if err != nil {
		c.t.Fatal(err)
	}
	return f
}

// The last survivor of three nodes continues alone with every acknowledged write, and other nodes can be added again.
func TestRecoverKeepsAcknowledgedWrites(t *testing.T) {
	for name, tt := range map[string]struct {
		snapshotEvery int
		times         int // how often to run the recovery, as after an interruption
	}{
		"log only":       {0, 1},
		"with snapshots": {20, 1},
		"repeated":       {20, 3},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			synctest.Test(t, func(t *testing.T) {
				r := startCluster(t, 3, onDisk(dir, tt.snapshotEvery))
				if _, err := r.nodes["n1"].g.ProposeClusterID(t.Context(), "before"); err != nil {
					t.Fatal(err)
				}

				for range 100 {
					r.do("n2", inc("k"))
				}
				if tt.snapshotEvery > 0 {
					time.Sleep(30 * time.Second) // wait for the periodic snapshots
				}

				r.do("n2", inc("k"))
				r.waitSameIndex()
				r.stop()

				for range tt.times {
					time.Sleep(10 * time.Millisecond) // snapshot names include the time
					f := r.openOffline("n3")
					s, err := f.LogPosition()
					if err != nil || !slices.Equal(s.Voters, []string{"node-n1", "node-n2", "node-n3"}) && !slices.Equal(s.Voters, []string{"node-n3"}) {
						t.Errorf("LogPosition = %+v, %v", s, err)
					}
					if err := f.Recover("after", cache.Define(cache.Spec{Name: "first", Items: 1})); err != nil {
						t.Fatal(err)
					}
					if again, err := f.LogPosition(); err != nil || again.Index != s.Index || again.Term != s.Term || !slices.Equal(again.Voters, []string{"node-n3"}) {
						t.Errorf("LogPosition = %+v, %v, and was %+v", again, err, s)
					}
					if err := f.Close(); err != nil {
						t.Fatal(err)
					}
				}

				r.start("n3")
				r.waitLeader()
				if got := r.read("n3", cache.Get("c", "k"), true).Num; got != 101 {
					t.Errorf("counter = %d, want 101", got)
				}
				if id := r.nodes["n3"].g.ClusterID(); id != "after" {
					t.Errorf("cluster %q", id)
				}
				if res := r.do("n3", cache.Set("first", "a", []byte("b"), 0)); res.Code != op.OK {
					t.Errorf("the initial op was not applied: %+v", res)
				}

				for range 100 { // enough for another snapshot
					r.do("n3", inc("k"))
				}
				r.kill("n3")
				r.start("n3")
				r.waitLeader()

				if got := r.read("n3", cache.Get("c", "k"), true).Num; got != 201 {
					t.Errorf("counter = %d after a restart, want 201", got)
				}
			})
		})
	}
}

func TestRecoverFailsWithoutState(t *testing.T) {
	if _, err := OpenOffline(Options{Name: "cache", ID: "n1", Dir: t.TempDir(), StateMachine: cache.New()}); err == nil {
		t.Error("an empty directory was opened")
	}
	g, err := Open(Options{Name: "cache", ID: "n1", Dir: filepath.Join(t.TempDir(), "x"), StateMachine: cache.New()})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := OpenOffline(g.o); err == nil {
		t.Error("the stores of a running group were opened")
	}
	if err := g.Close(); err != nil {
		t.Fatal(err)
	}

	f, err := OpenOffline(g.o)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := f.Recover("c", nil); err == nil {
		t.Error("a node that was never in a cluster was recovered")
	}
}

// A linearizable backup from a lagging follower contains every acknowledged write and can be restored into a new
// cluster.
func TestBackupAndRestore(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, onDisk(dir, 0))
		f := r.follower()
		r.w.setSlowNode(f.id, 500*time.Millisecond)
		leader := r.waitLeader()
		for range 50 {
			r.do(leader.id, inc("k"))
		}

		var b bytes.Buffer
		index, err := f.g.Backup(r.ctx(20*time.Second), &b, true)
		if err != nil {
			t.Fatal(err)
		}

		r.stop()
		o := Options{Name: "cache", ID: "n7", StateMachine: cache.New()}
		r.configure(&o)
		if err := Restore(o, bytes.NewReader(b.Bytes()), index, "after", nil); err != nil {
			t.Fatal(err)
		}
		if err := Restore(o, bytes.NewReader(b.Bytes()), index, "after", nil); err == nil {
			t.Error("a backup was restored over another")
		}

		r.configure = onDisk(dir, 20)
		r.start(o.ID)
		leader = r.waitLeader()
		for range 50 {
			r.do(leader.id, inc("k"))
		}

		r.kill(o.ID)
		r.start(o.ID)
		r.waitLeader()
		if got := r.read(o.ID, cache.Get("c", "k"), true).Num; got != 100 || r.nodes[o.ID].g.ClusterID() != "after" {
			t.Errorf("counter = %d in cluster %q, want 100 in another", got, r.nodes[o.ID].g.ClusterID())
		}

		r.kill(o.ID)
		o = Options{Name: "cache", ID: "n9", StateMachine: cache.New()}
		r.configure(&o)
		if err := Restore(o, bytes.NewReader(b.Bytes()[:b.Len()/2]), index, "after", nil); err == nil {
			t.Error("half a backup was restored")
		}
	})
}

// Without a quorum a linearizable backup fails, but a local backup succeeds.
func TestBackupWithoutQuorumIsLocalOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		r.do("n1", inc("k"))
		r.waitSameIndex()
		r.kill("n1")
		r.kill("n2")
		var b bytes.Buffer
		if _, err := r.nodes["n3"].g.Backup(r.ctx(5*time.Second), &b, true); err == nil || b.Len() > 0 {
			t.Errorf("Backup = %v, %d bytes, want an error and nothing", err, b.Len())
		}
		if _, err := r.nodes["n3"].g.Backup(r.ctx(5*time.Second), &b, false); err != nil || b.Len() == 0 {
			t.Errorf("local Backup = %v, %d bytes", err, b.Len())
		}
	})
}
