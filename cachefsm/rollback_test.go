package cachefsm

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

func TestCommittedPrefixExcludesUncommittedEntries(t *testing.T) {
	for commit, want := range map[uint64][2]uint64{4: {0, 0}, 5: {5, 1}, 6: {6, 2}, 7: {7, 3}, 90: {7, 3}} {
		got := committedPrefix(&raft.AppendEntriesRequest{
			PrevLogEntry: 5, PrevLogTerm: 1, Entries: []*raft.Log{{Index: 6, Term: 2}, {Index: 7, Term: 3}}, LeaderCommitIndex: commit,
		})
		if [2]uint64{got.Index, got.Term} != want {
			t.Errorf("commit index %d: got entry %d of term %d, want %v", commit, got.Index, got.Term, want)
		}
	}
}

func TestLocalLogHasLost(t *testing.T) {
	for _, c := range []struct {
		name string
		log  localLog
		want bool
	}{
		{"present at the start", localLog{logEnd{10, 3}, 10, 3, false}, false},
		{"compacted before the start", localLog{logEnd{900, 5}, 900, 0, false}, false},
		{"received since the start", localLog{logEnd{4, 1}, 12, 3, true}, false},
		{"received and compacted since the start", localLog{logEnd{4, 1}, 900, 0, true}, false},
		{"log is too short", localLog{logEnd{9, 3}, 9, 0, false}, true},
		{"log is too short under the same leader", localLog{logEnd{9, 3}, 9, 0, true}, true},
		{"log is long enough but ends in an older term", localLog{logEnd{20, 2}, 900, 0, false}, true},
		{"replaced by another leader's entry", localLog{logEnd{9, 3}, 20, 4, true}, true},
		{"missing at the start, then replaced and compacted", localLog{logEnd{9, 3}, 900, 0, false}, true},
	} {
		if got := c.log.hasLost(ack{Index: 10, Term: 3}); got != c.want {
			t.Errorf("%s: hasLost = %t, want %t", c.name, got, c.want)
		}
	}
}

func TestAckTableKeepsHighestAckOfRecentLeaderships(t *testing.T) {
	table := newAckTable("self")
	for _, term := range []uint64{3, 2, 6, 5, 4, 1} {
		for _, index := range []uint64{1, 9, 5} {
			for _, id := range []string{"voter", "removed", "self"} {
				table.record(id, ack{index, term, leadership{"l", term}})
			}
		}
	}

	want := map[string][]ack{}
	for term := uint64(3); term <= 6; term++ {
		want["voter"] = append(want["voter"], ack{9, term, leadership{"l", term}})
	}
	if got, _ := table.retain([]string{"voter", "self"}); !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

const goldenAckMessage = `{"version":1,"acks":{"n3":[{"index":47,"term":2,"leader":"n1","leader_term":3}]},"rebuild":"cause","incarnation":7,"unresolved":{"name":"n2","incarnation":8}}`

func TestAckMessageFormat(t *testing.T) {
	want := ackMessage{ackVersion, map[string][]ack{"n3": {{47, 2, leadership{"n1", 3}}}}, "cause", 7, &Rollback{"n2", 8}}
	if got := string(want.encode()); got != goldenAckMessage {
		t.Errorf("encode = %s, want %s", got, goldenAckMessage)
	}
	if got, err := parseAckMessage([]byte(goldenAckMessage)); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("parse = %+v, %v", got, err)
	}
	if _, err := parseAckMessage([]byte(`{"version":2}`)); err == nil {
		t.Error("an unknown version was accepted")
	}
}

func FuzzParseAckMessage(f *testing.F) {
	f.Add([]byte(goldenAckMessage))
	f.Fuzz(func(t *testing.T, b []byte) {
		m, _ := parseAckMessage(b)
		table := newAckTable("n1")
		table.merge(m.Acks, []string{"n3"})
		if n := len(table.acks["n3"]); n > acksPerNode {
			t.Errorf("the table holds %d acks of one node", n)
		}
	})
}

// ackRouter delivers ack exchanges to the groups of a testCluster, after a delay.
type ackRouter struct {
	*testHost
	from  string
	delay *time.Duration
	net   *testNetwork
}

const acksKind = 99

func (a ackRouter) Call(ctx context.Context, to string, kind uint8, payload []byte) ([]byte, error) {
	if kind != acksKind {
		return a.testHost.Call(ctx, to, kind, payload)
	}
	var g *Group
	var delay time.Duration

	a.net.change(func() {
		if h := a.net.hosts[to]; h != nil {
			g = h.group
		}
		delay = *a.delay
	})

	if g == nil {
		return nil, errors.New("connection refused")
	}

	select {
	case <-time.After(delay):
		return g.HandleAcks(ctx, a.from, payload)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// startAckCluster starts three groups that detect rollbacks. It returns their parent directory and a function that sets
// the delay of ack exchanges.
func startAckCluster(t *testing.T) (r *testCluster, dir string, setDelay func(time.Duration)) {
	dir, delay := t.TempDir(), new(time.Duration)
	r = newTestCluster(t, nil)
	r.configure = func(o *Options) {
		o.DataDir, o.Dir = filepath.Join(dir, o.ID), filepath.Join(dir, o.ID, "cache")
		o.Timeout, o.SnapshotEvery, o.Kinds.Acks = 100*time.Millisecond, 8, acksKind
		o.RPC = ackRouter{o.RPC.(*testHost), o.ID, delay, r.w}
	}

	ids := []string{"n1", "n2", "n3"}
	for _, id := range ids {
		r.start(id)
	}
	if err := r.nodes["n1"].g.Bootstrap(ids); err != nil {
		t.Fatal(err)
	}
	r.waitLeader()
	return r, dir, func(d time.Duration) { r.w.change(func() { *delay = d }) }
}

// n1 is the only witness of n3's rollback, and its reply takes several election timeouts.
func TestRolledBackVoterDoesNotVoteWhileWitnessIsSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, dir, setDelay := startAckCluster(t)
		r.waitSameIndex()
		r.kill("n2")
		synctest.Wait()
		data, image := filepath.Join(dir, "n3"), filepath.Join(dir, "image")
		if err := os.CopyFS(image, os.DirFS(data)); err != nil {
			t.Fatal(err)
		}

		r.do("n1", inc("k"))
		time.Sleep(time.Second)
		r.kill("n3")
		if err := errors.Join(os.RemoveAll(data), os.Rename(image, data)); err != nil {
			t.Fatal(err)
		}

		r.w.isolate("n1") // only raft's traffic
		n2 := r.start("n2")
		time.Sleep(time.Second)
		term := n2.g.raft.CurrentTerm()
		setDelay(900 * time.Millisecond)
		n3 := r.start("n3")
		delete(r.nodes, "n3")
		defer n3.cancel()

		time.Sleep(3 * time.Second)
		var rebuild *RebuildError
		if n3.cancel(); !errors.As(<-n3.done, &rebuild) {
			t.Error("Run did not return a RebuildError")
		}
		if got := n2.g.raft.CurrentTerm(); got != term {
			t.Errorf("the term rose from %d to %d, so n3 took part in an election", term, got)
		}
	})
}

// The leader that a rolled-back voter helps to elect replaces entries that the previous leader has committed. The disk of
// that node is intact, and its exit would cost the quorum.
func TestLeaderWhoseEntriesWereReplacedIsNotRolledBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, dir, setDelay := startAckCluster(t)
		r.waitSameIndex()
		leader, behind := r.waitLeader(), r.follower().id
		setDelay(time.Hour)
		r.kill(behind)
		voter := r.follower()
		data, image := filepath.Join(dir, voter.id), filepath.Join(dir, "image")
		synctest.Wait()

		if err := os.CopyFS(image, os.DirFS(data)); err != nil {
			t.Fatal(err)
		}
		r.do(leader.id, inc("k"))
		time.Sleep(time.Second)
		evidence, _ := voter.g.ackMessage()
		r.kill(voter.id)
		for _, id := range []string{behind, voter.id} {
			r.w.blockOneWay(leader.id, id)
			r.w.blockOneWay(id, leader.id)
		}

		if err := errors.Join(os.RemoveAll(data), os.Rename(image, data)); err != nil {
			t.Fatal(err)
		}
		r.start(behind)
		r.start(voter.id)
		time.Sleep(3 * time.Second)
		r.do(behind, inc("k"))
		r.w.heal()
		time.Sleep(3 * time.Second)

		if err := leader.g.receiveAcks(voter.id, evidence.encode()); err != nil || len(leader.g.AwaitingRebuild()) > 0 {
			t.Errorf("receiveAcks = %v, and these must be rebuilt: %v", err, leader.g.AwaitingRebuild())
		}
	})
}

func TestRebuildReportClearsWhenNodeReturnsWithIntactData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, dir, _ := startAckCluster(t)
		r.waitSameIndex()
		n3 := r.nodes["n3"]
		delete(r.nodes, "n3")
		defer n3.cancel()

		n3.g.RequireRebuild("cause")
		<-n3.done
		if got := r.nodes["n1"].g.AwaitingRebuild(); got["n3"] != "cause" {
			t.Fatalf("AwaitingRebuild = %v, want n3", got)
		}

		data := filepath.Join(dir, "n3")
		if err := WriteRebuildMarker(data, "the other group's cause"); err != nil {
			t.Errorf("second WriteRebuildMarker = %v", err)
		}
		if err := os.Remove(filepath.Join(data, RebuildMarker)); err != nil {
			t.Fatal(err)
		}
		r.start("n3")
		eventually(t, "the report clears", func() bool { return len(r.nodes["n1"].g.AwaitingRebuild()) == 0 })
	})
}

func TestSnapshotInstallIsNotRollback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, _, _ := startAckCluster(t)
		id, leader := r.follower().id, r.waitLeader()
		r.kill(id)
		for range 20 {
			r.do(leader.id, inc("k"))
		}

		r.waitSameIndex()
		for _, other := range slices.Sorted(maps.Keys(r.nodes)) {
			if err := r.nodes[other].g.raft.Snapshot().Error(); err != nil {
				t.Fatal(err)
			}
		}

		r.waitLeader()
		for range 2 { // the second start has only the snapshot and the entries after it
			g := r.start(id).g
			r.waitSameIndex()
			time.Sleep(2 * ackExchangeInterval)
			if g.disk.LatestSnapshot() == nil {
				t.Fatal("no snapshot was installed")
			}
			r.kill(id) // fails if Run returns an error
		}
	})
}

func TestUnresponsivePeersDelayStartByOneTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, _, setDelay := startAckCluster(t)
		r.kill("n3")
		setDelay(time.Hour)
		g := r.start("n3").g
		time.Sleep(ackExchangeTimeout + time.Millisecond)
		if !g.gate.isOpen() {
			t.Error("the node still waits for its peers")
		}
	})
}

func TestIdleGroupDoesNotRewriteAcks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, dir, _ := startAckCluster(t)
		time.Sleep(ackSaveInterval + time.Second)
		path := filepath.Join(dir, "n1", "cache", ackFile)
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
		time.Sleep(ackSaveInterval)
		if _, err := os.Stat(path); err == nil {
			t.Error("the file was written again although nothing was committed")
		}
	})
}
