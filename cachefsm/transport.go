package cachefsm

import (
	"errors"
	"io"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

var (
	// errFollowerWasUnreachable makes raft rebuild its request, because the log advanced while the RPC waited for the
	// follower.
	errWasAway = errors.New("cachefsm: follower was unreachable; the request is outdated")
	errStands  = errors.New("cachefsm: local disk is stalled")
)

// raftTransport wraps raft.NetworkTransport and intercepts RPCs to correct raft behavior that could stall the group
// after one more failure:
//
//   - An unreachable follower is sent only heartbeats until one succeeds. raft alone retries replication with a backoff
//     of up to 10 s, so a follower that returned after minutes would not be replicated to for that long.
//   - A leader whose disk is stalled stops sending heartbeats. raft would keep sending them, because they need no disk
//     write: no entry commits, and no follower starts an election.
//   - A follower trusts the leader's commit index only as far as the request verifies its log (see sanitizeAppend), and
//     ignores delayed snapshots (see isStaleSnapshot).
//   - A voter may vote for a candidate that was added while the voter was down (see knownVoterID).
//   - A vote request is retried when its connection turns out to be broken, as a pooled connection is after the voter
//     restarted.
type transport struct {
	*raft.NetworkTransport
	disk *disk
	raft atomic.Pointer[raft.Raft] // nil until raft has started

	requests chan raft.RPC
	closing  sync.Once
	closed   chan struct{}

	mu      sync.Mutex
	away    map[raft.ServerID]absence
	sending map[raft.ServerID]progress // followers that are catching up from a snapshot
}

// heartbeatFailure records that the last heartbeat to a follower failed in the given term.
type absence struct {
	term uint64
	news chan struct{} // closed when the next heartbeat succeeds or fails
}

// catchUpProgress tracks a follower that is receiving a snapshot or catching up after one.
type progress struct {
	index uint64 // last index that the follower has, or will have after the snapshot
	lag   uint64 // smallest lag since the snapshot, in entries
	at    time.Time
}

// advance records that the follower has the log up to index while the leader's ends at last. Only a smaller lag counts
// as progress.
func (p progress) with(index, last uint64) progress {
	p.index = index
	if lag := last - min(index, last); lag < p.lag {
		p.lag, p.at = lag, time.Now()
	}
	return p
}

// catchUpRetention is how long log compaction waits for a follower that makes no progress. It bounds the disk usage.
const keptFor = 5 * time.Minute

func newTransport(t *raft.NetworkTransport, d *disk) *transport {
	own := &transport{
		NetworkTransport: t, disk: d, away: map[raft.ServerID]absence{}, sending: map[raft.ServerID]progress{},
		requests: make(chan raft.RPC), closed: make(chan struct{}),
	}
	go own.listen()
	return own
}

// Close implements raft.WithClose.
func (t *transport) Close() error {
	t.closing.Do(func() { close(t.closed) })
	return t.NetworkTransport.Close()
}

// Consumer implements raft.Transport.
func (t *transport) Consumer() <-chan raft.RPC { return t.requests }

func (t *transport) listen() {
	for {
		select {
		case r := <-t.NetworkTransport.Consumer():
			t.hear(r)
		case <-t.closed:
			return
		}
	}
}

// SetHeartbeatHandler implements raft.Transport. raft handles heartbeats concurrently with its main loop and adopts the
// sender's term there, so a candidate could become leader in another leader's term (hashicorp/raft issue 695). This
// fast path is therefore used only by a node that is already a follower in that term.
func (t *transport) SetHeartbeatHandler(beside func(raft.RPC)) {
	t.NetworkTransport.SetHeartbeatHandler(func(r raft.RPC) {
		if a, ok := r.Command.(*raft.AppendEntriesRequest); ok && t.is(raft.Follower, a.Term) {
			beside(r)
		} else {
			t.hear(r)
		}
	})
}

// dispatchRPC adjusts an incoming RPC and passes it to raft's main loop.
func (t *transport) hear(r raft.RPC) {
	switch a := r.Command.(type) {
	case *raft.AppendEntriesRequest:
		t.prove(a)
	case *raft.RequestVoteRequest:
		a.ID = t.voter(a.ID)
	case *raft.RequestPreVoteRequest:
		a.ID = t.voter(a.ID)
	case *raft.InstallSnapshotRequest:
		if t.has(a) {
			go skip(r)
			return
		}
	}
	select {
	case t.requests <- r:
	case <-t.closed:
	}
}

// knownVoterID returns the ID of a voter in this node's configuration, to substitute for the candidate's ID in a vote
// request. raft rejects candidates that it does not know, so a voter that was down while members were added could
// prevent a quorum from electing a leader. The log comparison alone decides whether a candidate may lead.
func (t *transport) voter(id []byte) []byte {
	if r := t.raft.Load(); r != nil {
		for _, s := range r.GetConfiguration().Configuration().Servers {
			if s.Suffrage == raft.Voter {
				return []byte(s.ID)
			}
		}
	}
	return id
}

// isStaleSnapshot reports whether this node has already applied everything in a snapshot of the current term.
// Installing such a delayed snapshot would roll back the state and the membership.
func (t *transport) has(s *raft.InstallSnapshotRequest) bool {
	r := t.raft.Load()
	return r != nil && s.Term == r.CurrentTerm() && s.LastLogIndex <= r.AppliedIndex()
}

// discardSnapshot reads and acknowledges a snapshot without installing it, so that the connection stays usable.
func skip(r raft.RPC) {
	_, err := io.Copy(io.Discard, r.Reader)
	r.Respond(&raft.InstallSnapshotResponse{Term: r.Command.(*raft.InstallSnapshotRequest).Term, Success: err == nil}, nil)
}

// sanitizeAppend adjusts an AppendEntries request for a follower whose log may end with entries of a deposed leader. It
// caps the commit index at the last entry that the request verifies, because raft would otherwise apply those stale
// entries. It also skips the consistency check when the request continues directly after the latest snapshot, which
// raft would otherwise reject because of them.
func (t *transport) prove(a *raft.AppendEntriesRequest) {
	a.LeaderCommitIndex = min(a.LeaderCommitIndex, a.PrevLogEntry+uint64(len(a.Entries)))
	if s := t.disk.last.Load(); s != nil && s.Index == a.PrevLogEntry && s.Term == a.PrevLogTerm {
		a.PrevLogEntry, a.PrevLogTerm = 0, 0 // the snapshot is committed, so there is nothing to compare
	}
}

// AppendEntries implements raft.Transport.
func (t *transport) AppendEntries(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if t.disk.stands() {
		return errStands
	}
	if isHeartbeat(args) {
		err := t.NetworkTransport.AppendEntries(id, target, args, resp)
		t.heard(id, args.Term, err == nil)
		return err
	}
	if t.waited(id, args.Term) {
		return errWasAway
	}
	err := t.NetworkTransport.AppendEntries(id, target, args, resp)
	if err == nil && resp.Success {
		t.follows(id, args.PrevLogEntry+uint64(len(args.Entries)))
	}
	return err
}

// isHeartbeat reports whether a is a heartbeat, using the same test as raft's transport.
func isHeartbeat(a *raft.AppendEntriesRequest) bool {
	return a.PrevLogEntry == 0 && a.PrevLogTerm == 0 && len(a.Entries) == 0 && a.LeaderCommitIndex == 0
}

func (t *transport) heard(id raft.ServerID, term uint64, answered bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if a, ok := t.away[id]; ok {
		close(a.news)
		delete(t.away, id)
	}
	if !answered {
		t.away[id] = absence{term, make(chan struct{})}
		delete(t.sending, id)
	}
}

// waitUntilReachable blocks until the follower is reachable or this node is no longer its leader, and reports whether
// it had to wait. raft keeps sending heartbeats while the replication call is blocked.
func (t *transport) waited(id raft.ServerID, term uint64) (waited bool) {
	for {
		t.mu.Lock()
		a, ok := t.away[id]
		t.mu.Unlock()
		if !ok || a.term != term || !t.leads(id, term) {
			return waited
		}
		<-a.news
		waited = true
	}
}

// isLeaderOf reports whether this node is the leader in term and id is still a member.
func (t *transport) leads(id raft.ServerID, term uint64) bool {
	return t.is(raft.Leader, term) &&
		slices.ContainsFunc(t.raft.Load().GetConfiguration().Configuration().Servers, func(s raft.Server) bool { return s.ID == id })
}

// InstallSnapshot implements raft.Transport.
func (t *transport) InstallSnapshot(id raft.ServerID, target raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	if t.waited(id, args.Term) {
		return errWasAway
	}
	t.mu.Lock()
	t.sending[id] = progress{args.LastLogIndex, math.MaxUint64, time.Now()}
	t.mu.Unlock()
	err := t.NetworkTransport.InstallSnapshot(id, target, args, resp, readerFunc(func(b []byte) (int, error) {
		// Abort early: the follower cannot accept another leader or vote until the transfer ends.
		if t.disk.stands() || !t.is(raft.Leader, args.Term) {
			return 0, errStands
		}
		n, err := data.Read(b)
		t.mu.Lock()
		if _, ok := t.sending[id]; ok {
			t.sending[id] = progress{args.LastLogIndex, math.MaxUint64, time.Now()}
		}
		t.mu.Unlock()
		return n, err
	}))
	if err != nil || !resp.Success {
		t.mu.Lock()
		delete(t.sending, id)
		t.mu.Unlock()
	}
	return err
}

// recordReplicated updates the progress of a follower that was sent a snapshot, and stops tracking it once it has
// caught up.
func (t *transport) follows(id raft.ServerID, index uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p, ok := t.sending[id]
	if !ok {
		return
	}
	last := t.raft.Load().LastIndex()
	t.sending[id] = p.with(index, last)
	if index+mayLag >= last {
		delete(t.sending, id)
	}
}

// firstNeededIndex returns the first log index that compaction must keep for followers that are catching up from a
// snapshot. Otherwise they would need another snapshot, and with a large state they might never catch up.
func (t *transport) needed() uint64 {
	first := uint64(math.MaxUint64)
	r := t.raft.Load()
	if r == nil || r.State() != raft.Leader {
		return first
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range r.GetConfiguration().Configuration().Servers {
		if p, ok := t.sending[s.ID]; ok && time.Since(p.at) < keptFor {
			first = min(first, p.index)
		}
	}
	return first
}

// RequestVote implements raft.Transport.
func (t *transport) RequestVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	for {
		err := surely(func() error { return t.NetworkTransport.RequestVote(id, target, args, resp) })
		if err == nil || !t.is(raft.Candidate, args.Term) {
			return err
		}
		time.Sleep(soon) // a voter with a slow disk may have stored its vote by the next attempt
	}
}

// inState reports whether this node is in state s in the given term. It also checks for shutdown, because a concurrent
// state transition can overwrite raft's Shutdown state.
func (t *transport) is(s raft.RaftState, term uint64) bool {
	r := t.raft.Load()
	return r != nil && r.State() == s && r.CurrentTerm() == term && !t.IsShutdown()
}

// RequestPreVote implements raft.WithPreVote.
func (t *transport) RequestPreVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return surely(func() error { return t.NetworkTransport.RequestPreVote(id, target, args, resp) })
}

// retryOnBrokenConn repeats an RPC that fails immediately, once for each pooled connection that may be broken.
func surely(ask func() error) error {
	began := time.Now()
	err := ask()
	for again := 0; err != nil && again < keptConns && time.Since(began) < soon; again++ {
		err = ask()
	}
	return err
}

const (
	keptConns = 3 // per peer
	soon      = 50 * time.Millisecond
)
