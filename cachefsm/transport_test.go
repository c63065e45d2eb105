package cachefsm

import (
	"fmt"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
)

// withStallableDisks gives each node an in-memory disk that survives restarts, and records it in disks.
func keeping(disks map[string]*keptDisk) func(*Options) {
	return func(o *Options) {
		d := disks[o.ID]
		if d == nil {
			d = &keptDisk{InmemStore: raft.NewInmemStore(), snapshots: newMemorySnapshots()}
			disks[o.ID] = d
		}
		o.faults = func(disk *disk) { disk.logs, disk.stable, disk.snapshots = d, d, d.snapshots }
	}
}

// A hung disk kills no process and no connection, so only the blocked leader can detect it.
func TestLeaderWhoseDiskHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disks := map[string]*keptDisk{}
		r := cluster(t, 3, keeping(disks))
		old, other := r.waitLeader(), r.follower()
		disks[old.id].stand(true)
		defer disks[old.id].stand(false)
		go func() { _, _ = old.g.Do(r.ctx(time.Minute), inc("k")) }() // this write hangs
		began := time.Now()
		if got := r.do(other.id, inc("k")).Num; got < 1 {
			t.Errorf("the counter is %d", got)
		}
		if took := time.Since(began); took > mostWrite+4*time.Second {
			t.Errorf("an increment took %v", took)
		}
		time.Sleep(10 * time.Second)
		disks[old.id].stand(false)
		r.sameIndex()
		if got := r.do(old.id, inc("k")).Num; got < 2 || got > 3 {
			t.Errorf("the counter is %d, want 2, or 3 with the increment that hung", got)
		}
	})
}

// A leader can shut down while all other disks hang. The shutdown fails the writes that wait for a quorum.
func TestLeaderStopsWhileOtherDisksHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disks := map[string]*keptDisk{}
		r := cluster(t, 3, keeping(disks))
		led := r.waitLeader()
		for id := range r.nodes {
			if id != led.id {
				disks[id].stand(true)
				defer disks[id].stand(false)
			}
		}
		go func() { _, _ = led.g.Do(r.ctx(time.Minute), inc("k")) }()
		time.Sleep(100 * time.Millisecond)
		led.end()
		select {
		case err := <-led.done:
			led.done <- err
		case <-time.After(10 * time.Second):
			t.Error("the leader did not shut down within 10s")
		}
	})
}

// slowDisk delays each write.
type slowDisk struct {
	raft.LogStore
	raft.StableStore
	takes time.Duration
}

func (d slowDisk) StoreLogs(ls []*raft.Log) error {
	time.Sleep(d.takes)
	return d.LogStore.StoreLogs(ls)
}

func (d slowDisk) Set(key, val []byte) error {
	time.Sleep(d.takes)
	return d.StableStore.Set(key, val)
}

func (d slowDisk) SetUint64(key []byte, val uint64) error {
	time.Sleep(d.takes)
	return d.StableStore.SetUint64(key, val)
}

func TestElectionsOnSlowDisks(t *testing.T) {
	for takes, most := range map[time.Duration]time.Duration{200 * time.Millisecond: 30 * time.Second, 700 * time.Millisecond: 2 * time.Minute} {
		t.Run(takes.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := cluster(t, 3, func(o *Options) {
					o.Timeout = 500 * time.Millisecond
					o.faults = func(d *disk) {
						slow := slowDisk{d.logs, d.stable, takes}
						d.logs, d.stable = slow, slow
					}
				})
				for range 3 {
					id := r.waitLeader().id
					r.kill(id)
					began := time.Now()
					r.waitLeader()
					if took := time.Since(began); took > most {
						t.Errorf("an election took %v", took)
					}
					r.start(id)
				}
			})
		})
	}
}

// A follower whose leader disappears in the middle of a snapshot transfer must still vote for a new leader.
func TestSenderOfASnapshotVanishes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begun := make(chan string, 100)
		r := cluster(t, 3, slowSnapshots(map[string]*keptDisk{}, begun))
		led, gone := r.waitLeader(), r.follower()
		for i := range 200 {
			r.do(led.id, cache.Set("c", fmt.Sprint(i), make([]byte, 60_000), 0))
		}
		r.kill(gone.id)
		for i := range 100 {
			r.do(led.id, cache.Set("c", fmt.Sprint(i), make([]byte, 60_000), 0))
			time.Sleep(200 * time.Millisecond)
		}
		for len(begun) > 0 {
			<-begun
		}
		r.start(gone.id)
		for <-begun != gone.id {
		}
		time.Sleep(300 * time.Millisecond) // part of the snapshot has arrived
		r.w.cutOff(led.id)
		began := time.Now()
		eventually(t, "another node is the leader", func() bool { // the new leader can commit only after sending its own snapshot
			next := r.nodes[gone.id].g.Leader()
			return next != "" && next != led.id
		})
		if took := time.Since(began); took > 9*time.Second {
			t.Errorf("electing a new leader took %v", took)
		}
	})
}

// The log grows during a slow snapshot transfer. The entries after the snapshot must still exist when it completes.
func TestSnapshotThatTakesLong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disks := map[string]*keptDisk{}
		r := cluster(t, 3, slowSnapshots(disks, make(chan string, 100)))
		led, gone := r.waitLeader(), r.follower()
		for i := range 300 { // 18 MB takes 30 s to send, and a snapshot is taken every 5 to 10 s
			r.do(led.id, cache.Set("c", fmt.Sprint(i), make([]byte, 60_000), 0))
		}
		r.kill(gone.id)
		more := func() { r.do(led.id, cache.Set("c", "k", make([]byte, 100), 0)); time.Sleep(50 * time.Millisecond) }
		for range 400 {
			more()
		}
		r.start(gone.id)
		began := time.Now()
		for r.nodes[gone.id].g.raft.AppliedIndex()+mayLag < led.g.raft.AppliedIndex() {
			if more(); time.Since(began) > 2*time.Minute {
				t.Fatalf("follower is still at index %d of %d", r.nodes[gone.id].g.raft.AppliedIndex(), led.g.raft.AppliedIndex())
			}
		}
		t.Logf("follower caught up after %v", time.Since(began))
		if first, _ := disks[led.id].FirstIndex(); first == 1 {
			t.Error("the log was never compacted")
		}
	})
}

// A former leader has pooled connections to a voter that has since restarted. They turn out to be broken just when its
// vote is needed.
func TestVoterThatHasStartedAnew(t *testing.T) {
	for range 20 { // repeat, because the broken connection may be detected earlier
		synctest.Test(t, func(t *testing.T) {
			disks := map[string]*keptDisk{}
			r := cluster(t, 3, keeping(disks))
			r.transfer("n1")
			time.Sleep(time.Second)
			r.transfer("n3")
			r.kill("n2")
			r.start("n2")
			r.sameIndex()
			time.Sleep(time.Second) // wait until both voters have the same log
			r.w.cutOff("n3")        // unlike kill, this does not spend a second on a leadership transfer
			began := time.Now()
			if err := r.nodes["n1"].g.Campaign(); err != nil {
				t.Fatal(err)
			}
			eventually(t, "n1 leads", func() bool { return r.nodes["n1"].g.Leader() == "n1" })
			if took := time.Since(began); took > 100*time.Millisecond {
				t.Errorf("winning the election took %v, want one round", took)
			}
		})
	}
}

// A leader's commit index may cover an entry that it has not sent yet. A follower with a deposed leader's entry at that
// index must not apply it.
func TestAppliesWhatWasProven(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := cluster(t, 3, nil)
		r.transfer("n1")
		r.sameIndex()
		old := r.nodes["n1"]
		agreed, _ := old.g.disk.LastIndex()
		r.w.cutOff("n1")
		if _, err := old.g.Do(r.ctx(500*time.Millisecond), inc("phantom")); err == nil {
			t.Fatal("a partitioned leader acknowledged a write")
		}
		var l raft.Log
		if err := old.g.disk.GetLog(agreed, &l); err != nil {
			t.Fatal(err)
		}
		next := &raft.AppendEntriesRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("n2"), Addr: []byte("n2")},
			Term:      old.g.raft.CurrentTerm() + 5, PrevLogEntry: agreed, PrevLogTerm: l.Term, LeaderCommitIndex: agreed + 1,
		}
		answer := make(chan raft.RPCResponse, 1)
		old.g.trans.(*transport).hear(raft.RPC{Command: next, RespChan: answer})
		if a := <-answer; a.Error != nil || !a.Response.(*raft.AppendEntriesResponse).Success {
			t.Fatalf("AppendEntries from the new leader returned %+v", a)
		}
		if got, err := old.g.Read(t.Context(), cache.Get("c", "phantom"), false); err != nil || got.Code != op.NotFound {
			t.Errorf("an uncommitted entry was applied: %+v, %v", got, err)
		}
		r.w.heal()
		r.waitLeader()
		r.sameIndex()
	})
}

// Delayed votes must not elect a candidate in the term of another leader whose heartbeat arrived first.
func TestLateVotesBehindAHeartbeat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := cluster(t, 3, nil)
		r.transfer("n2")
		r.sameIndex()
		n1 := r.nodes["n1"].g
		r.w.cutOneWay("n2", "n1")
		r.w.cutOneWay("n3", "n1")
		if err := n1.Campaign(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(50 * time.Millisecond)
		stood := n1.raft.CurrentTerm()
		next := &raft.AppendEntriesRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("n3"), Addr: []byte("n3")}, Term: stood + 1,
		}
		trans := n1.trans.(*transport).NetworkTransport
		if err := trans.AppendEntries("n1", "n1", next, new(raft.AppendEntriesResponse)); err != nil {
			t.Fatal(err)
		}
		r.w.heal()
		for range 100 {
			if time.Sleep(time.Millisecond); n1.raft.State() == raft.Leader && n1.raft.CurrentTerm() == stood+1 {
				t.Fatal("n1 became leader in another leader's term")
			}
		}
	})
}

// A failed vote write must not leave the new term with the old vote, which would then count again.
func TestHalfAVote(t *testing.T) {
	d, err := openDisk("", false, nil)
	if err != nil {
		t.Fatal(err)
	}
	disk := &fullDisk{LogStore: d.logs, StableStore: d.stable}
	d.logs, d.stable = disk, disk
	vote := func(term uint64, who string) error {
		if err := d.SetUint64(keyVoteTerm, term); err != nil {
			return err
		}
		return d.Set(keyVote, []byte(who))
	}
	if err := vote(5, "n2"); err != nil {
		t.Fatal(err)
	}
	disk.stable.Store(true)
	if err := vote(9, "n3"); err == nil {
		t.Fatal("storing a vote on a full disk succeeded")
	}
	if term, err := disk.GetUint64(keyVoteTerm); err != nil || term != 5 {
		t.Errorf("the vote for n2 counts in term %d, %v, want 5", term, err)
	}
}

// A follower may have an entry of a deposed leader directly after the snapshot that it received.
func TestWrongEntryBehindASnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disks := map[string]*keptDisk{}
		keep := keeping(disks)
		r := cluster(t, 3, func(o *Options) { o.SnapshotEvery = 40; keep(o) })
		r.transfer("n1")
		r.kill("n3")
		for range 100 {
			r.do("n1", inc("k"))
		}
		time.Sleep(20 * time.Second) // wait for log compaction
		r.takeSnapshot(r.nodes["n1"])
		r.start("n3")
		r.sameIndex()
		last, _ := disks["n1"].LastIndex()
		if own, _ := disks["n3"].LastIndex(); own != 0 {
			t.Fatalf("n3 has entries up to %d: it was sent no snapshot", own)
		}
		r.kill("n3")
		if err := disks["n3"].StoreLogs([]*raft.Log{{Index: last + 1, Term: 1, Type: raft.LogNoop}}); err != nil {
			t.Fatal(err)
		}
		r.transfer("n2")
		r.start("n3")
		r.do("n2", inc("k"))
		r.sameIndex()
		r.wantCount(r.nodes["n3"], 101)
	})
}

// If raft shuts down just as it becomes a candidate, it keeps reporting the Candidate state. Vote requests must stop
// anyway, or the shutdown hangs.
func TestEndsWhileItStands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := cluster(t, 3, nil)
		r.w.cutOff("n1")
		g := r.nodes["n1"].g
		eventually(t, "n1 is a candidate", func() bool { return g.raft.State() == raft.Candidate })
		g.closeTransport()
		began := time.Now()
		args := &raft.RequestVoteRequest{Term: g.raft.CurrentTerm()}
		if err := g.trans.RequestVote("n2", "n2", args, new(raft.RequestVoteResponse)); err == nil {
			t.Error("RequestVote succeeded on a closed transport")
		}
		if took := time.Since(began); took > 0 {
			t.Errorf("RequestVote kept retrying for %v", took)
		}
	})
}

// During an in-place upgrade leases last only seconds, so shutdown must not wait for a large snapshot.
func TestEndsInTheMidstOfASnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begun := make(chan struct{}, 1)
		r := cluster(t, 1, func(o *Options) {
			o.faults = func(d *disk) { d.snapshots = slowToWrite{d.snapshots, begun} }
		})
		for i := range 20 {
			r.do("n1", cache.Set("c", fmt.Sprint(i), make([]byte, 60_000), 0))
		}
		go r.nodes["n1"].g.raft.Snapshot()
		<-begun
		began := time.Now()
		r.stop()
		if took := time.Since(began); took > 2*time.Second {
			t.Errorf("shutdown took %v", took)
		}
	})
}

// slowWriteSnapshotStore delays each snapshot write by a second.
type slowToWrite struct {
	raft.SnapshotStore
	begun chan struct{}
}

func (s slowToWrite) Create(
	v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, trans raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(v, index, term, c, at, trans)
	s.begun <- struct{}{}
	return slowSink{sink}, err
}

type slowSink struct{ raft.SnapshotSink }

func (s slowSink) Write(b []byte) (int, error) {
	time.Sleep(time.Second)
	return s.SnapshotSink.Write(b)
}

// withSlowSnapshots is like withStallableDisks, but snapshots are frequent and take seconds to send.
func slowSnapshots(disks map[string]*keptDisk, begun chan string) func(*Options) {
	keep := keeping(disks)
	return func(o *Options) {
		keep(o)
		o.SnapshotEvery = 20
		puts := o.faults
		o.faults = func(d *disk) {
			puts(d)
			d.snapshots = telling{d.snapshots, o.ID, begun}
		}
	}
}

// slowReadSnapshotStore signals when a local or incoming snapshot is created, and takes seconds to read one.
type telling struct {
	raft.SnapshotStore
	id    string
	begun chan string
}

func (s telling) Create(
	v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, trans raft.Transport,
) (raft.SnapshotSink, error) {
	s.begun <- s.id
	return s.SnapshotStore.Create(v, index, term, c, at, trans)
}

func (s telling) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, r, err := s.SnapshotStore.Open(id)
	return meta, slowly{r}, err
}

type slowly struct{ io.ReadCloser }

func (s slowly) Read(b []byte) (int, error) {
	time.Sleep(10 * time.Millisecond)
	return s.ReadCloser.Read(b[:min(len(b), 6<<10)])
}
