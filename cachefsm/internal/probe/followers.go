package probe

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// StallThreshold is how long replication to a follower may make no progress before that counts as a fault.
// It is longer than an election or a reload.
const StallThreshold = 5 * time.Second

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
	// Behind is the time since the follower last kept up, which means that it stored committed entries within
	// StallThreshold. It is close to 0 under any load that the follower can sustain, although Lag is not. It grows during a
	// snapshot and during a pause.
	Behind     time.Duration
	WasCurrent bool // see Followers.WasCurrent
}

// Followers records the outcome of a leader's RPCs, because raft does not expose its replication state. The zero
// value is ready to use.
type Followers struct {
	ResignedTerm atomic.Uint64 // a term in which the leader must send no more requests, so that it is replaced

	mu  sync.Mutex
	all map[raft.ServerID]*followerState
}

// followerState is what a leader has observed of one follower in one term.
type followerState struct {
	term       uint64
	match      uint64
	contact    time.Time // last reply
	progress   time.Time // last accepted append or snapshot data
	paused     time.Time // since when the leader has held the replication back; zero if it does not
	probed     time.Time // start of the last path probe
	unanswered time.Time // start of the first path probe since the last answered one; zero if there is none
	wasCurrent bool      // it has had all committed entries at some time
	probing    bool      // a path probe is in flight
	lost       bool      // the last append failed, and no heartbeat has failed since

	keptUp   time.Time // see FollowerSignals.Behind
	target   uint64    // a commit index that the follower must reach within StallThreshold
	targetAt time.Time // when target was set
}

// update calls f with the state of a follower in term, unless a later term has begun.
func (fl *Followers) update(id raft.ServerID, term uint64, f func(*followerState)) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	s := fl.all[id]
	if s == nil || s.term < term {
		if fl.all == nil {
			fl.all = map[raft.ServerID]*followerState{}
		}
		now := time.Now()
		s = &followerState{term: term, contact: now, progress: now, probed: now, keptUp: now}
		fl.all[id] = s
	}

	if s.term == term {
		f(s)
	}
}

// RecordHeartbeat records the result of a heartbeat.
func (fl *Followers) RecordHeartbeat(id raft.ServerID, term uint64, err error) {
	fl.update(id, term, func(s *followerState) {
		if err == nil {
			s.contact = time.Now()
		} else { // a lost request says nothing about packet sizes while small packets are lost too
			s.unanswered = time.Time{}
			s.lost = false
		}
	})
}

// RecordAppend records the result of any other AppendEntries RPC.
func (fl *Followers) RecordAppend(id raft.ServerID, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse, err error) {
	fl.update(id, args.Term, func(s *followerState) {
		s.lost = err != nil
		if s.lost {
			return
		}
		s.contact = time.Now()
		if resp.Success {
			s.progress = s.contact
			s.match = args.PrevLogEntry + uint64(len(args.Entries))
			s.wasCurrent = s.wasCurrent || s.match >= args.LeaderCommitIndex
			s.trackPace(args, s.contact)
		}
	})
}

// trackPace updates keptUp after the follower has accepted args.
//
// A comparison with the commit index of args would not be enough. A busy follower may always be one batch short of it, and
// in the last part of a slow batch it is as old as the batch.
func (s *followerState) trackPace(args *raft.AppendEntriesRequest, now time.Time) {
	reached := s.match >= s.target
	overdue := now.Sub(s.targetAt) > StallThreshold
	lacksNothing := len(args.Entries) == 0 && s.match >= args.LeaderCommitIndex
	if lacksNothing || (reached && !overdue) {
		s.keptUp = now
	}

	if (reached || overdue) && args.LeaderCommitIndex > s.target {
		s.target = args.LeaderCommitIndex
		s.targetAt = now
	}
}

// RecordSnapshotData records that the connection to a follower accepted more of a snapshot. The follower answers no
// probe until the snapshot is complete.
func (fl *Followers) RecordSnapshotData(id raft.ServerID, term uint64) {
	fl.update(id, term, func(s *followerState) {
		s.progress = time.Now()
		s.unanswered = time.Time{}
		s.lost = false
	})
}

// WasCurrent reports whether a follower has had all committed entries at some time in term.
func (fl *Followers) WasCurrent(id raft.ServerID, term uint64) (current bool) {
	fl.update(id, term, func(s *followerState) { current = s.wasCurrent })
	return current
}

// Pause records that the leader holds the replication to a follower back until resume is called. That time is no fault of
// the follower, so it does not count as a stall.
func (fl *Followers) Pause(id raft.ServerID, term uint64) (resume func()) {
	fl.update(id, term, func(s *followerState) { s.paused = time.Now() })
	return func() {
		fl.update(id, term, func(s *followerState) {
			s.progress = time.Now().Add(-s.withoutProgress())
			s.paused = time.Time{}
		})
	}
}

// withoutProgress returns the time since the follower's last progress, without a pause.
func (s *followerState) withoutProgress() time.Duration {
	if s.paused.IsZero() {
		return time.Since(s.progress)
	}
	return s.paused.Sub(s.progress)
}

// retain forgets the followers that are not among members, so that one that is added again starts afresh.
func (fl *Followers) retain(members []raft.Server) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	maps.DeleteFunc(fl.all, func(id raft.ServerID, _ *followerState) bool {
		return !slices.ContainsFunc(members, func(s raft.Server) bool { return s.ID == id })
	})
}

// Signals returns the state of a follower in term, for a leader whose log ends at lastIndex.
func (fl *Followers) Signals(id raft.ServerID, term, lastIndex uint64) FollowerSignals {
	f := FollowerSignals{ID: string(id)}
	fl.update(id, term, func(s *followerState) {
		f.Match = s.match
		f.Lag = lastIndex - min(s.match, lastIndex)
		f.LastContact = time.Since(s.contact)
		f.Behind = time.Since(s.keptUp)
		f.WasCurrent = s.wasCurrent
		f.Stalled = s.withoutProgress()
		if !s.unanswered.IsZero() {
			f.Stalled = max(f.Stalled, time.Since(s.unanswered))
		}
	})
	return f
}
