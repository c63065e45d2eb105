package cachefsm

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// ReplicationStallThreshold is how long replication to a follower may make no progress before that counts as a fault.
// It is longer than an election or a reload.
const ReplicationStallThreshold = 5 * time.Second

// Signals is one node's view of a group's replication and of its own disk.
type Signals struct {
	Leader    string // "" if none is known
	Term      uint64
	Leading   bool // false on a leader whose disk is stalled: raft has not noticed, but it no longer sends heartbeats
	Voters    []string
	Nonvoters []string

	LastIndex, Committed, Applied uint64
	LastContact                   time.Duration // time since the last contact with the leader; 0 on the leader

	Followers []FollowerSignals // if Leading: all other members, sorted by ID
	Disk      DiskSignals
}

// FollowerSignals is the leader's view of one follower. The durations start at the beginning of the term.
type FollowerSignals struct {
	ID          string
	Voter       bool
	Match       uint64        // last index known to be in the follower's log
	Lag         uint64        // entries that the follower lacks
	LastContact time.Duration // time since its last reply, including replies to heartbeats
	// Stalled is how long the follower has accepted neither entries nor snapshot data, or has not answered a path
	// probe. It is close to 0 in an idle group too, because the leader keeps sending the commit index.
	Stalled time.Duration
}

// DiskSignals describes the disk that holds a group's log.
type DiskSignals struct {
	SyncLatency time.Duration // typical duration of the last synced writes
	SyncAge     time.Duration // age of the write in progress; 0 if there is none
	Stalled     bool          // the write in progress has taken so long that the disk counts as hung
}

// Signals returns the current signals. It does not block, even if the disk, raft's main loop or the state machine hangs.
func (g *Group) Signals() Signals {
	s := Signals{
		Leader: g.Leader(), LastIndex: g.raft.LastIndex(), Committed: g.raft.CommitIndex(), Applied: g.raft.AppliedIndex(),
		Disk: g.Disk(),
	}
	s.Term, s.Leading = g.Leading()
	s.Voters, s.Nonvoters = g.Members()
	t, networked := g.trans.(*raftTransport)
	if s.Leader == g.o.ID && s.Disk.Stalled && len(s.Voters) > 1 {
		s.Leader, s.Leading = "", false
	}
	if last := g.raft.LastContact(); !s.Leading && !last.IsZero() {
		s.LastContact = time.Since(last)
	}
	if s.Leading && networked {
		for _, id := range slices.Concat(s.Voters, s.Nonvoters) {
			if id != g.o.ID {
				f := t.followers.signals(raft.ServerID(id), s.Term, s.LastIndex)
				f.Voter = slices.Contains(s.Voters, id)
				s.Followers = append(s.Followers, f)
			}
		}
		slices.SortFunc(s.Followers, func(a, b FollowerSignals) int { return cmp.Compare(a.ID, b.ID) })
	}
	return s
}

// Disk returns the disk signals alone. It does not block or allocate.
func (g *Group) Disk() DiskSignals {
	d := g.disk
	return DiskSignals{SyncLatency: cmp.Or(time.Duration(d.probeLatency.Load()), d.latency.median()), SyncAge: d.syncAge(), Stalled: d.isStalled()}
}

// syncAge returns the age of the oldest write or probe in progress, or 0.
func (d *raftStorage) syncAge() (age time.Duration) {
	for _, start := range [...]int64{d.writeStart.Load(), d.probeStart.Load()} {
		if start != 0 {
			age = max(age, time.Since(d.opened)-time.Duration(start))
		}
	}
	return age
}

// median returns the lower median of the recorded durations, or 0 if there are none.
func (l *recentWriteLatency) median() time.Duration {
	l.mu.Lock()
	all, n := l.last, min(l.next, len(l.last))
	l.mu.Unlock()
	slices.Sort(all[:n])
	return all[max(n-1, 0)/2]
}

// count returns the number of writes recorded so far.
func (l *recentWriteLatency) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.next
}

// followerTracker records the outcome of a leader's RPCs, because raft does not expose its replication state. The zero
// value is ready to use.
type followerTracker struct {
	mu  sync.Mutex
	all map[raft.ServerID]*followerState
}

// followerState is what a leader has observed of one follower in one term.
type followerState struct {
	term       uint64
	match      uint64
	contact    time.Time // last reply
	progress   time.Time // last accepted append or snapshot data
	probed     time.Time // start of the last path probe
	unanswered time.Time // start of the first path probe since the last answered one; zero if there is none
	probing    bool      // a path probe is in flight
	lost       bool      // the last append failed, and no heartbeat has failed since
}

// update calls f with the state of a follower in term, unless a later term has begun.
func (t *followerTracker) update(id raft.ServerID, term uint64, f func(*followerState)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.all[id]
	if s == nil || s.term < term {
		if t.all == nil {
			t.all = map[raft.ServerID]*followerState{}
		}
		now := time.Now()
		s = &followerState{term: term, contact: now, progress: now, probed: now}
		t.all[id] = s
	}
	if s.term == term {
		f(s)
	}
}

// recordAppend records the result of an AppendEntries RPC.
func (t *followerTracker) recordAppend(id raft.ServerID, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse, err error) {
	t.update(id, args.Term, func(s *followerState) {
		if !isHeartbeat(args) {
			s.lost = err != nil
		} else if err != nil { // a lost request says nothing about packet sizes while small packets are lost too
			s.unanswered, s.lost = time.Time{}, false
		}
		if err != nil {
			return
		}
		s.contact = time.Now()
		if resp.Success && !isHeartbeat(args) {
			s.progress, s.match = s.contact, args.PrevLogEntry+uint64(len(args.Entries))
		}
	})
}

// snapshotBuffering is how much of a snapshot the local buffers may accept although nothing reaches the follower.
const snapshotBuffering = 512 << 10

// recordSnapshotData records that the connection to a follower accepted more of a snapshot. The follower answers no
// probe until the snapshot is complete.
func (t *followerTracker) recordSnapshotData(id raft.ServerID, term uint64) {
	t.update(id, term, func(s *followerState) { s.progress, s.unanswered, s.lost = time.Now(), time.Time{}, false })
}

// retain forgets the followers that are not among members, so that one that is added again starts afresh.
func (t *followerTracker) retain(members []raft.Server) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id := range t.all {
		if !slices.ContainsFunc(members, func(s raft.Server) bool { return s.ID == id }) {
			delete(t.all, id)
		}
	}
}

func (t *followerTracker) signals(id raft.ServerID, term, lastIndex uint64) FollowerSignals {
	f := FollowerSignals{ID: string(id)}
	t.update(id, term, func(s *followerState) {
		f.Match, f.Lag = s.match, lastIndex-min(s.match, lastIndex)
		f.LastContact, f.Stalled = time.Since(s.contact), time.Since(s.progress)
		if !s.unanswered.IsZero() {
			f.Stalled = max(f.Stalled, time.Since(s.unanswered))
		}
	})
	return f
}
