package cachefsm

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/internal/store"
	"github.com/cohortd/cohort/cachefsm/op"
)

// withStallableDisks gives each node an in-memory disk that survives restarts, and records it in disks.
func withStallableDisks(disks map[string]*stallableDisk) func(*Options) {
	return func(o *Options) {
		d := disks[o.ID]
		if d == nil {
			d = &stallableDisk{InmemStore: raft.NewInmemStore(), snapshots: store.NewMemorySnapshots()}
			disks[o.ID] = d
		}
		o.faults = func(disk *store.Backends) { disk.LogStore, disk.StableStore, disk.Snapshots = d, d, d.snapshots }
	}
}

// A hung disk kills no process and no connection, so only the blocked leader can detect it.
func TestLeaderWithStalledDiskIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disks := map[string]*stallableDisk{}
		r := startCluster(t, 3, withStallableDisks(disks))
		old, other := r.waitLeader(), r.follower()
		term := old.g.Signals().Term
		disks[old.id].setStalled(true)
		defer disks[old.id].setStalled(false)

		go func() { _, _ = old.g.Do(r.ctx(time.Minute), inc("k")) }() // this write hangs
		start := time.Now()
		if got := r.do(other.id, inc("k")).Num; got < 1 {
			t.Errorf("the counter is %d", got)
		}
		if took := time.Since(start); took > store.StallThreshold+4*time.Second {
			t.Errorf("an increment took %v", took)
		}
		if elections := other.g.Signals().Term - term; elections != 1 {
			t.Errorf("replacing the leader took %d elections, want 1", elections)
		}

		time.Sleep(10 * time.Second)
		disks[old.id].setStalled(false)
		r.waitSameIndex()
		if got := r.do(old.id, inc("k")).Num; got < 2 || got > 3 {
			t.Errorf("the counter is %d, want 2, or 3 with the increment that hung", got)
		}
	})
}

// A leader can shut down while all other disks hang. The shutdown fails the writes that wait for a quorum.
func TestLeaderStopsWhileOtherDisksHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disks := map[string]*stallableDisk{}
		r := startCluster(t, 3, withStallableDisks(disks))
		leader := r.waitLeader()
		for id := range r.nodes {
			if id != leader.id {
				disks[id].setStalled(true)
				defer disks[id].setStalled(false)
			}
		}

		go func() { _, _ = leader.g.Do(r.ctx(time.Minute), inc("k")) }()
		time.Sleep(100 * time.Millisecond)
		leader.cancel()

		select {
		case err := <-leader.done:
			leader.done <- err
		case <-time.After(10 * time.Second):
			t.Error("the leader did not shut down within 10s")
		}
	})
}

// slowDisk delays each write.
type slowDisk struct {
	raft.LogStore
	raft.StableStore
	latency time.Duration
}

func (d slowDisk) StoreLogs(ls []*raft.Log) error {
	time.Sleep(d.latency)
	return d.LogStore.StoreLogs(ls)
}

func (d slowDisk) Set(key, val []byte) error {
	time.Sleep(d.latency)
	return d.StableStore.Set(key, val)
}

func (d slowDisk) SetUint64(key []byte, val uint64) error {
	time.Sleep(d.latency)
	return d.StableStore.SetUint64(key, val)
}

func TestElectionSucceedsOnSlowDisks(t *testing.T) {
	for latency, limit := range map[time.Duration]time.Duration{200 * time.Millisecond: 30 * time.Second, 700 * time.Millisecond: 2 * time.Minute} {
		t.Run(latency.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := startCluster(t, 3, func(o *Options) {
					o.Timeout = 500 * time.Millisecond
					o.faults = func(d *store.Backends) {
						slow := slowDisk{d.LogStore, d.StableStore, latency}
						d.LogStore, d.StableStore = slow, slow
					}
				})

				for range 3 {
					id := r.waitLeader().id
					r.kill(id)
					start := time.Now()
					r.waitLeader()
					if took := time.Since(start); took > limit {
						t.Errorf("an election took %v", took)
					}
					r.start(id)
				}
			})
		})
	}
}

// A follower whose leader disappears in the middle of a snapshot transfer must still vote for a new leader.
func TestFollowerVotesAfterSnapshotSenderFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begun := make(chan string, 100)
		r := startCluster(t, 3, withSlowSnapshots(map[string]*stallableDisk{}, begun))
		leader, gone := r.waitLeader(), r.follower()
		for i := range 200 {
			r.do(leader.id, cache.Set("c", fmt.Sprint(i), make([]byte, 60_000), 0))
		}

		r.kill(gone.id)
		for i := range 100 {
			r.do(leader.id, cache.Set("c", fmt.Sprint(i), make([]byte, 60_000), 0))
			time.Sleep(200 * time.Millisecond)
		}

		for len(begun) > 0 {
			<-begun
		}
		r.start(gone.id)
		for <-begun != gone.id {
		}
		time.Sleep(300 * time.Millisecond) // part of the snapshot has arrived
		r.w.isolate(leader.id)
		start := time.Now()
		eventually(t, "another node is the leader", func() bool { // the new leader can commit only after sending its own snapshot
			next := r.nodes[gone.id].g.Leader()
			return next != "" && next != leader.id
		})
		if took := time.Since(start); took > 9*time.Second {
			t.Errorf("electing a new leader took %v", took)
		}
	})
}

// A former leader has pooled connections to a voter that has since restarted. They turn out to be broken just when its
// vote is needed.
func TestVoteRequestIsRetriedAfterVoterRestart(t *testing.T) {
	for range 20 { // repeat, because the broken connection may be detected earlier
		synctest.Test(t, func(t *testing.T) {
			disks := map[string]*stallableDisk{}
			r := startCluster(t, 3, withStallableDisks(disks))
			r.transfer("n1")
			time.Sleep(time.Second)
			r.transfer("n3")
			r.kill("n2")
			r.start("n2")
			r.waitSameIndex()
			time.Sleep(time.Second) // wait until both voters have the same log
			r.w.isolate("n3")       // unlike kill, this does not spend a second on a leadership transfer
			start := time.Now()
			if err := r.nodes["n1"].g.Campaign(); err != nil {
				t.Fatal(err)
			}
			eventually(t, "n1 leads", func() bool { return r.nodes["n1"].g.Leader() == "n1" })
			if took := time.Since(start); took > 100*time.Millisecond {
				t.Errorf("winning the election took %v, want one round", took)
			}
		})
	}
}

// A leader's commit index may cover an entry that it has not sent yet. A follower with a deposed leader's entry at that
// index must not apply it.
func TestFollowerAppliesOnlyVerifiedEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		r.transfer("n1")
		r.waitSameIndex()
		old := r.nodes["n1"]
		committed, _ := old.g.disk.LastIndex()
		r.w.isolate("n1")

		if _, err := old.g.Do(r.ctx(500*time.Millisecond), inc("phantom")); err == nil {
			t.Fatal("a partitioned leader acknowledged a write")
		}
		var l raft.Log
		if err := old.g.disk.GetLog(committed, &l); err != nil {
			t.Fatal(err)
		}

		next := &raft.AppendEntriesRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("n2"), Addr: []byte("n2")},
			Term:      old.g.raft.CurrentTerm() + 5, PrevLogEntry: committed, PrevLogTerm: l.Term, LeaderCommitIndex: committed + 1,
		}

		reply := make(chan raft.RPCResponse, 1)
		old.g.trans.(*raftTransport).dispatchRPC(raft.RPC{Command: next, RespChan: reply})
		if a := <-reply; a.Error != nil || !a.Response.(*raft.AppendEntriesResponse).Success {
			t.Fatalf("AppendEntries from the new leader returned %+v", a)
		}
		if got, err := old.g.Read(t.Context(), cache.Get("c", "phantom"), false); err != nil || got.Code != op.NotFound {
			t.Errorf("an uncommitted entry was applied: %+v, %v", got, err)
		}

		r.w.heal()
		r.waitLeader()
		r.waitSameIndex()
	})
}

// Delayed votes must not elect a candidate in the term of another leader whose heartbeat arrived first.
func TestDelayedVotesDoNotElectInNewerTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		r.transfer("n2")
		r.waitSameIndex()
		n1 := r.nodes["n1"].g
		r.w.blockOneWay("n2", "n1")
		r.w.blockOneWay("n3", "n1")

		if err := n1.Campaign(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(50 * time.Millisecond)
		candidateTerm := n1.raft.CurrentTerm()
		next := &raft.AppendEntriesRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("n3"), Addr: []byte("n3")}, Term: candidateTerm + 1,
		}

		trans := n1.trans.(*raftTransport).NetworkTransport
		if err := trans.AppendEntries("n1", "n1", next, new(raft.AppendEntriesResponse)); err != nil {
			t.Fatal(err)
		}

		r.w.heal()
		for range 100 {
			if time.Sleep(time.Millisecond); n1.raft.State() == raft.Leader && n1.raft.CurrentTerm() == candidateTerm+1 {
				t.Fatal("n1 became leader in another leader's term")
			}
		}
	})
}

// A follower may have an entry of a deposed leader directly after the snapshot that it received.
func TestFollowerOverwritesStaleEntryAfterSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disks := map[string]*stallableDisk{}
		keep := withStallableDisks(disks)
		r := startCluster(t, 3, func(o *Options) { o.SnapshotEvery = 40; keep(o) })
		r.transfer("n1")
		r.kill("n3")
		for range 100 {
			r.do("n1", inc("k"))
		}

		time.Sleep(20 * time.Second) // wait for log compaction
		r.takeSnapshot(r.nodes["n1"])
		r.start("n3")
		r.waitSameIndex()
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
		r.waitSameIndex()
		r.wantCount(r.nodes["n3"], 101)
	})
}

// If raft shuts down just as it becomes a candidate, it keeps reporting the Candidate state. Vote requests must stop
// anyway, or the shutdown hangs.
func TestShutdownDuringElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		r.w.isolate("n1")
		g := r.nodes["n1"].g
		eventually(t, "n1 is a candidate", func() bool { return g.raft.State() == raft.Candidate })

		g.closeTransport()
		start := time.Now()
		args := &raft.RequestVoteRequest{Term: g.raft.CurrentTerm()}
		if err := g.trans.RequestVote("n2", "n2", args, new(raft.RequestVoteResponse)); err == nil {
			t.Error("RequestVote succeeded on a closed transport")
		}
		if took := time.Since(start); took > 0 {
			t.Errorf("RequestVote kept retrying for %v", took)
		}
	})
}

// During an in-place upgrade leases last only seconds, so shutdown must not wait for a large snapshot.
func TestShutdownAbortsSnapshotInProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begun := make(chan struct{}, 1)
		r := startCluster(t, 1, func(o *Options) {
			o.faults = func(d *store.Backends) { d.Snapshots = slowWriteSnapshotStore{d.Snapshots, begun} }
		})
		for i := range 20 {
			r.do("n1", cache.Set("c", fmt.Sprint(i), make([]byte, 60_000), 0))
		}

		go r.nodes["n1"].g.raft.Snapshot()
		<-begun
		start := time.Now()
		r.stop()
		if took := time.Since(start); took > 2*time.Second {
			t.Errorf("shutdown took %v", took)
		}
	})
}

// slowWriteSnapshotStore delays each snapshot write by a second.
type slowWriteSnapshotStore struct {
	raft.SnapshotStore
	begun chan struct{}
}

func (s slowWriteSnapshotStore) Create(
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
func withSlowSnapshots(disks map[string]*stallableDisk, begun chan string) func(*Options) {
	keep := withStallableDisks(disks)
	return func(o *Options) {
		keep(o)
		o.SnapshotEvery = 20
		puts := o.faults
		o.faults = func(d *store.Backends) {
			puts(d)
			d.Snapshots = slowReadSnapshotStore{d.Snapshots, o.ID, begun}
		}
	}
}

// slowReadSnapshotStore signals when a local or incoming snapshot is created, and takes seconds to read one.
type slowReadSnapshotStore struct {
	raft.SnapshotStore
	id    string
	begun chan string
}

func (s slowReadSnapshotStore) Create(
	v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, trans raft.Transport,
) (raft.SnapshotSink, error) {
	s.begun <- s.id
	return s.SnapshotStore.Create(v, index, term, c, at, trans)
}

func (s slowReadSnapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, r, err := s.SnapshotStore.Open(id)
	return meta, slowReader{r}, err
}

type slowReader struct{ io.ReadCloser }

func (s slowReader) Read(b []byte) (int, error) {
	time.Sleep(10 * time.Millisecond)
	return s.ReadCloser.Read(b[:min(len(b), 6<<10)])
}

// The last message that a lagging candidate receives from the leader is a snapshot. The other follower needs its vote.
func TestCandidateVotesAfterSnapshotFromLostLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		leader := r.waitLeader()
		lagging := r.follower()
		r.w.isolate(lagging.id)
		eventually(t, "the follower is a candidate", func() bool { return lagging.g.raft.State() == raft.Candidate })
		for range 3 {
			r.do(leader.id, inc("k"))
		}

		address, id := leader.g.raft.LeaderWithID()
		snapshot := &raft.InstallSnapshotRequest{
			RPCHeader:       raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: []byte(address)},
			SnapshotVersion: raft.SnapshotVersionMax,
			Term:            leader.g.raft.CurrentTerm(),
			LastLogIndex:    leader.g.raft.LastIndex(),
			Configuration:   raft.EncodeConfiguration(leader.g.raft.GetConfiguration().Configuration()),
			Size:            1,
		}

		r.kill(leader.id)
		r.w.isolate(lagging.id)
		time.Sleep(5 * time.Second)
		if err := lagging.g.Campaign(); err != nil { // otherwise the snapshot ends the election
			t.Fatal(err)
		}

		response := make(chan raft.RPCResponse, 1)
		lagging.g.trans.(*raftTransport).dispatchRPC(raft.RPC{Command: snapshot, Reader: strings.NewReader(""), RespChan: response})
		<-response
		time.Sleep(time.Second)
		if got := lagging.g.Leader(); got != "" {
			t.Errorf("the candidate reports the leader %s", got)
		}

		r.w.heal()
		r.waitLeader()
		r.do(lagging.id, inc("k"))
	})
}

// A candidate that started its election with three voters needs two votes. It must not continue that election with five.
func TestCandidateAcceptsNoConfiguration(t *testing.T) {
	for _, tt := range []struct {
		name                 string
		snapshot, timeoutNow bool
	}{
		{"snapshot", true, false},
		{"snapshot after TimeoutNow", true, true},
		{"entry", false, false},
		{"entry after TimeoutNow", false, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := startCluster(t, 3, nil)
				r.transfer("n1")
				r.waitSameIndex()
				candidate := r.nodes["n3"].g
				r.w.isolate("n3")
				eventually(t, "n3 is a candidate", func() bool { return candidate.raft.State() == raft.Candidate })
				r.do("n1", inc("k"))
				request := r.requestWithFiveVoters(r.nodes["n1"], candidate.raft.LastIndex(), tt.snapshot)

				wantState, wantVoters := raft.Follower, 5
				if tt.timeoutNow {
					wantState, wantVoters = raft.Candidate, 3
					if err := candidate.Campaign(); err != nil {
						t.Fatal(err)
					}
				}

				response := make(chan raft.RPCResponse, 1)
				request.RespChan = response
				candidate.trans.(*raftTransport).dispatchRPC(request)
				if err := (<-response).Error; (err != nil) != tt.timeoutNow {
					t.Errorf("the response has the error %v", err)
				}
				if state, voters := candidate.raft.State(), candidate.Voters(); state != wantState || voters != wantVoters {
					t.Errorf("n3 is a %v with %d voters, want a %v with %d", state, voters, wantState, wantVoters)
				}
			})
		})
	}
}

// requestWithFiveVoters returns a request of leader that adds two voters, for a follower whose log ends at lastIndex.
func (c *testCluster) requestWithFiveVoters(leader *testNode, lastIndex uint64, snapshot bool) raft.RPC {
	five := leader.g.raft.GetConfiguration().Configuration()
	five.Servers = slices.Concat(five.Servers, []raft.Server{{ID: "n4", Address: "n4"}, {ID: "n5", Address: "n5"}})
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(leader.id), Addr: []byte(leader.id)}
	term := leader.g.raft.CurrentTerm()

	if !snapshot {
		entry := &raft.Log{Index: lastIndex + 1, Term: term, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(five)}
		return raft.RPC{Command: &raft.AppendEntriesRequest{
			RPCHeader: header, Term: term, PrevLogEntry: lastIndex, PrevLogTerm: term, Entries: []*raft.Log{entry},
		}}
	}

	taken := leader.g.raft.Snapshot()
	if err := taken.Error(); err != nil {
		c.t.Fatal(err)
	}

	meta, data, err := taken.Open()
	if err != nil {
		c.t.Fatal(err)
	}
	return raft.RPC{Reader: data, Command: &raft.InstallSnapshotRequest{
		RPCHeader: header, SnapshotVersion: meta.Version, Term: term, LastLogIndex: meta.Index, LastLogTerm: meta.Term,
		Configuration: raft.EncodeConfiguration(five), ConfigurationIndex: meta.Index, Size: meta.Size,
	}}
}
