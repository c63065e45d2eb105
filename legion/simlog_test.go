package legion

import (
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
)

// simLog is the control group: one list of what is agreed, a leader with what is not agreed yet, and voters with raft's
// timers. Of what a lost leader leaves behind a random part is agreed later, and the rest never.
type simLog struct {
	s             *simulator
	entries       []simEntry
	uncommitted   []simEntry // in the leader's log, or left by a lost one
	checked       int        // how many the checker has seen
	generation    int        // how often the log was recovered from an older copy
	leader        *simNode
	ready         bool // an entry of its own term is applied
	term          int
	candidates    int  // candidates whose votes are on their way
	splitVote     bool // they took each other's
	leaderSince   time.Duration
	transferredAt time.Duration // when leadership was last taken off a lord's machine
}

type simEntry struct {
	cmd  []byte
	done func(op.Result) // when applied on the leader
}

// simVoter is a node's part in the control group.
type simVoter struct {
	knownLeader   *simNode        // the leader as known
	lastContact   time.Duration   // when it was heard last
	acks          []time.Duration // leader: last answer of each
	excludedUntil time.Duration   // takes no part until then, or until somebody else leads
	electionTimer *simTimer       // the next look for a leader
}

func (s *simulator) heartbeat() time.Duration {
	if s.noFaults {
		return s.between(s.raft.Heartbeat/10, s.raft.Heartbeat/5)
	}
	return s.between(s.raft.Heartbeat/5, s.raft.Heartbeat/3)
}

func (s *simulator) timeout() time.Duration { return s.between(s.raft.Heartbeat, 2*s.raft.Heartbeat) }

// append takes a command on a node that may lead. It says whether it does.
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

// commit moves what waits into the log, if a majority is there. Else the next heartbeat tries again.
func (l *simLog) commit() {
	if l.leader == nil || !l.leader.running() || !l.hasMajority(l.leader) {
		return
	}
	l.ready = true
	batch := l.uncommitted
	l.uncommitted = nil // what is applied may bring more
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

// hasMajority says whether n can talk with enough others.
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

// sendHeartbeat is one heartbeat of the leader, which looks first whether it still has a majority.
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
		l.s.tracef("%s leads no more", n.id)
		n.voter.knownLeader, n.voter.lastContact = nil, l.s.now
		l.leader = nil
	}
}

// dropLeader takes the leader away. It takes no part in the election that follows.
func (l *simLog) dropLeader() {
	if n := l.leader; n != nil {
		l.stepDown()
		n.voter.excludedUntil = l.s.now + 4*l.s.raft.Election
	}
}

// onHeartbeat is a heartbeat that came.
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

// checkElectionTimeout is what a voter does when its timer is due: stand for election if it has heard of no leader.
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

// campaign asks for votes. Unless it was told to stand by who knows that the leader is dead, a voter that knows of a leader
// says no.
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

// becomeLeader makes n the leader. Of what the old leader had not committed, a part may have reached the new one.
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
	s.tracef("%s leads", n.id)
	n.catchUp()
	n.send()
	l.sendHeartbeat(l.term)
	l.commitSoon()
}

// Leadership is taken off a lord's machine after a while, as package node does it.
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

// recover brings the group back from an older copy of its log, with a new era (R28). Everybody takes that copy as soon
// as it hears from the new leader; who rules by what was lost goes on until then.
func (l *simLog) recover() {
	s := l.s
	keep := len(l.entries) - s.r.IntN(min(len(l.entries), 80)+1)
	s.tracef("the log is recovered with %d of %d entries", keep, len(l.entries))
	l.stepDown()
	l.entries = slices.Clone(l.entries[:keep])
	if !s.broken.noEra {
		l.entries = append(l.entries, simEntry{cmd: lord.Era(1000)})
	}
	l.uncommitted = nil
	l.generation++
	l.term++
	l.checked = min(l.checked, keep)
}
