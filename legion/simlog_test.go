package legion

import (
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
)

// simLog models the raft control group: one committed log, a leader with uncommitted entries, and voters with election
// timers. When a leader is lost, a random prefix of its uncommitted entries commits later and the rest is dropped.
type simLog struct {
	s             *simulator
	entries       []simEntry
	uncommitted   []simEntry // in the leader's log, or left by a lost leader
	checked       int        // number of entries that the checker has seen
	generation    int        // number of times the log was recovered from an older copy
	leader        *simNode
	ready         bool // the leader has applied an entry of its own term
	term          int
	candidates    int  // candidates that are waiting for votes
	splitVote     bool // the current election is a split vote
	leaderSince   time.Duration
	transferredAt time.Duration // when leadership was last transferred away from a lord
}

type simEntry struct {
	cmd  []byte
	done func(op.Result) // called when the leader applies the entry
}

// simVoter is the raft state of one node in the control group.
type simVoter struct {
	knownLeader   *simNode        // nil if unknown
	lastContact   time.Duration   // time of the last heartbeat received
	acks          []time.Duration // on the leader: time of each follower's last reply
	excludedUntil time.Duration   // does not vote until then, or until a new leader is elected
	electionTimer *simTimer
}

func (s *simulator) heartbeat() time.Duration {
	if s.noFaults {
		return s.between(s.raft.Heartbeat/10, s.raft.Heartbeat/5)
	}
	return s.between(s.raft.Heartbeat/5, s.raft.Heartbeat/3)
}

func (s *simulator) timeout() time.Duration { return s.between(s.raft.Heartbeat, 2*s.raft.Heartbeat) }

// append adds a command to the log if n is the leader, and reports whether it is.
func (l *simLog) append(n *simNode, cmd []byte, done func(op.Result)) bool {
	if l.leader != n {
		return false
	}
	l.uncommitted = append(l.uncommitted, simEntry{cmd, done})
	l.commitSoon()
	return true
}

func (l *simLog) commitSoon() {
	term, maxDelay := l.term, 15*time.Millisecond
	if l.s.slow {
		maxDelay = 500 * time.Millisecond
	}
	l.s.after(l.s.between(time.Millisecond, maxDelay), func() {
		if l.term == term {
			l.commit()
		}
	})
}

// commit commits the leader's uncommitted entries if it can reach a majority. Otherwise the next heartbeat retries.
func (l *simLog) commit() {
	if l.leader == nil || !l.leader.running() || !l.hasMajority(l.leader) {
		return
	}
	l.ready = true
	batch := l.uncommitted
	l.uncommitted = nil // applying the batch may append more entries
	for _, e := range batch {
		l.add(e)
	}
}

func (l *simLog) add(e simEntry) {
	s := l.s
	e.cmd = s.broken.rewriteCommand(s.all, l.leader.fsm, e.cmd)
	l.entries = append(l.entries, e)
	for _, n := range s.all {
		if n == l.leader {
			continue
		}
		lag := s.between(time.Millisecond, 40*time.Millisecond)
		if !s.noFaults && !s.healed && s.oneIn(100) {
			n.lateUntil = s.now + s.between(time.Second, 7*time.Second)
		}
		s.at(max(s.now+lag, n.lateUntil), func() { n.onMain(n.catchUpFn) })
	}
	l.leader.catchUp()
}

// hasMajority reports whether n is connected to a majority of the voters.
func (l *simLog) hasMajority(n *simNode) bool {
	count := 0
	for _, m := range l.s.all {
		if m == n || m.canVote() && l.s.connected(n, m) {
			count++
		}
	}
	return 2*count > len(l.s.all)
}

func (n *simNode) canVote() bool { return n.running() && n.s.now >= n.voter.excludedUntil }

// sendHeartbeat sends one round of heartbeats. The leader steps down instead if a majority has not replied within its
// leader lease.
func (l *simLog) sendHeartbeat(term int) {
	s, n := l.s, l.leader
	if l.term != term || n == nil {
		return
	}
	fresh := 0

	for i, at := range n.voter.acks {
		if i == n.n || s.now-at <= s.raft.LeaderLease {
			fresh++
		}
	}

	if 2*fresh <= len(s.all) {
		l.stepDown()
		return
	}

	for _, m := range s.all {
		if m == n || !s.reachable(n, m) {
			continue
		}

		if m.canVote() {
			m.onHeartbeat(n)
			if s.reachable(m, n) {
				n.voter.acks[m.n] = s.now
			}
		}
	}

	if len(l.uncommitted) > 0 || !l.ready {
		l.commit()
	}
	l.balance()

	s.after(s.heartbeat(), func() {
		if l.leader == n {
			n.onMain(func() { l.sendHeartbeat(term) })
		}
	})
}

func (l *simLog) stepDown() {
	if n := l.leader; n != nil {
		l.s.tracef("%s is no longer leader", n.id)
		n.voter.knownLeader, n.voter.lastContact = nil, l.s.now
		l.leader = nil
	}
}

// dropLeader makes the leader step down and excludes it from the next election.
func (l *simLog) dropLeader() {
	if n := l.leader; n != nil {
		l.stepDown()
		n.voter.excludedUntil = l.s.now + 4*l.s.raft.Election
	}
}

// onHeartbeat handles a heartbeat from the leader.
func (n *simNode) onHeartbeat(leader *simNode) {
	n.voter.lastContact = n.s.now
	if n.voter.knownLeader != leader {
		n.voter.knownLeader = leader
		n.send()
	}
	if n.s.now >= n.lateUntil && (n.applied < len(n.s.log.entries) || n.logGeneration != n.s.log.generation) {
		n.s.after(n.s.between(time.Millisecond, 5*time.Millisecond), func() { n.onMain(n.catchUpFn) })
	}
}

// checkElectionTimeout starts an election if the voter has had no recent heartbeat from a leader.
func (n *simNode) checkElectionTimeout() {
	n.voter.electionTimer.set(n.s.now + n.s.timeout())
	if n.s.log.leader == n || !n.canVote() {
		return
	}
	if n.voter.knownLeader == nil || n.s.now-n.voter.lastContact >= n.s.raft.Heartbeat {
		n.voter.knownLeader = nil
		n.campaign(false)
	}
}

// campaign requests votes. A voter that knows a leader refuses, unless the election is forced by a release ticket or a
// leadership transfer.
func (n *simNode) campaign(forced bool) {
	s, l := n.s, &n.s.log
	count := 0
	for _, m := range s.all {
		if m == n || m.canVote() && s.connected(n, m) && (forced || m.voter.knownLeader == nil) {
			count++
		}
	}

	if 2*count <= len(s.all) {
		return
	}
	term := l.term
	l.candidates++
	l.splitVote = l.candidates > 1 && s.oneIn(2)

	s.after(s.between(2*time.Millisecond, 20*time.Millisecond), func() {
		l.candidates--
		if l.term == term && !l.splitVote && n.canVote() && l.hasMajority(n) {
			l.becomeLeader(n)
		}
	})
}

// becomeLeader makes n the leader. A random prefix of the old leader's uncommitted entries survives.
func (l *simLog) becomeLeader(n *simNode) {
	s := l.s
	keep := l.uncommitted
	if l.leader != n {
		keep = keep[:s.r.IntN(len(keep)+1)]
	}

	for i := range keep {
		keep[i].done = nil
	}
	if l.leader != nil && l.leader != n {
		l.leader.voter.knownLeader = nil
	}

	l.uncommitted = keep
	l.term++
	l.leader, l.ready, l.leaderSince = n, false, s.now
	for _, m := range s.all {
		m.voter.excludedUntil = 0
	}

	v := &n.voter
	v.knownLeader, v.acks = n, make([]time.Duration, len(s.all))
	for i := range v.acks {
		v.acks[i] = s.now
	}

	s.tracef("%s is leader", n.id)
	n.catchUp()
	n.send()
	l.sendHeartbeat(l.term)
	l.commitSoon()
}

// Like package node, the simulation transfers raft leadership away from a lord after a delay.
const (
	simTransferDelay    = 3 * time.Second
	simTransferInterval = 30 * time.Second
)

func (l *simLog) balance() {
	s := l.s
	if s.now-l.leaderSince < simTransferDelay || s.now-l.transferredAt < simTransferInterval || !l.leader.isLord() {
		return
	}
	for _, m := range s.all {
		if !m.isLord() && m.canVote() && s.connected(l.leader, m) {
			l.transferredAt = s.now
			s.after(s.between(5*time.Millisecond, 50*time.Millisecond), func() { m.onMain(func() { m.campaign(true) }) })
			return
		}
	}
}

// recover restores the group from an older copy of its log and starts a new era (R28). Each node switches to that log
// when the new leader contacts it. Until then, a lord elected in the lost entries stays lord.
func (l *simLog) recover() {
	l.restore(len(l.entries) - l.s.r.IntN(min(len(l.entries), 80)+1))
}

// restore is like recover, for a copy that has the first keep entries.
func (l *simLog) restore(keep int) {
	s := l.s
	s.tracef("the log is recovered with %d of %d entries", keep, len(l.entries))
	l.stepDown()
	l.entries = slices.Clone(l.entries[:keep])
	if !s.broken.noEra {
		l.entries = append(l.entries, simEntry{cmd: lord.NewEra(1000)})
	}
	l.uncommitted = nil
	l.generation++
	l.term++
	l.checked = min(l.checked, keep)
}
