package cachefsm

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
)

// ack states that a node once had a committed entry on its disk. Raft never removes a committed entry except into a
// snapshot, so the statement stays true unless the node loses data. Acknowledgments of uncommitted entries are not
// recorded, because a later leader may replace those entries.
type ack struct {
	Index uint64 `json:"index"`
	Term  uint64 `json:"term"` // term of the entry
	leadership
}

// leadership identifies the leader, and its term, whose request showed that the node had the entry. The term alone is
// not enough: after a rollback, one term can have two leaders.
type leadership struct {
	Leader     string `json:"leader"`
	LeaderTerm uint64 `json:"leader_term"`
}

// committedPrefix returns the last committed entry that a covers; its Index is 0 if there is none. The sender has that
// entry, and so does a follower that accepts a.
func committedPrefix(a *raft.AppendEntriesRequest) ack {
	last := ack{leadership: leadership{string(a.ID), a.Term}}
	if a.PrevLogEntry <= a.LeaderCommitIndex {
		last.Index = a.PrevLogEntry
		last.Term = a.PrevLogTerm
	}
	for _, e := range a.Entries {
		if e.Index <= a.LeaderCommitIndex {
			last.Index = e.Index
			last.Term = e.Term
		}
	}
	return last
}

// acksPerNode is the number of leaderships for which a node's highest ack is kept. With only one, the acks of a voter
// that has continued after a rollback would replace the evidence before that voter has received it.
const acksPerNode = 4

// ackTable holds the highest acks of the other nodes. It is safe for concurrent use.
type ackTable struct {
	self string

	mu       sync.Mutex
	acks     map[string][]ack      // by node ID, in order of LeaderTerm
	revision uint64                // incremented when acks changes
	seen     map[leadership]bool   // leaderships in which this node has sent or received entries since Open
	led      map[leadership]uint64 // highest committed index that this node has sent as the leader since Open
}

func newAckTable(self string) *ackTable {
	return &ackTable{self: self, acks: map[string][]ack{}, seen: map[leadership]bool{}, led: map[leadership]uint64{}}
}

// observe notes that this node takes part in l. It must be called before another node can record an ack in l.
func (t *ackTable) observe(l leadership) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.seen[l] = true
}

func (t *ackTable) hasObserved(l leadership) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.seen[l]
}

// observeAsLeader is like observe for the committed entry of a request that this node sends.
func (t *ackTable) observeAsLeader(a ack) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.seen[a.leadership] = true
	t.led[a.leadership] = max(t.led[a.leadership], a.Index)
}

// hasCommitted reports whether this process was the leader that committed the entry of a. If its log lacks that entry,
// a leader that a rolled-back voter elected has replaced it. This node has that voter's acks, and so exposes it.
func (t *ackTable) hasCommitted(a ack) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.led[a.leadership] >= a.Index
}

// record adds an ack of the node id, unless a higher one is known for the same leadership.
func (t *ackTable) record(id string, a ack) {
	if a.Index == 0 || id == t.self {
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	all := t.acks[id]
	switch i := slices.IndexFunc(all, func(b ack) bool { return b.leadership == a.leadership }); {
	case i >= 0 && a.Index > all[i].Index:
		all[i] = a
	case i < 0 && (len(all) < acksPerNode || a.LeaderTerm > all[0].LeaderTerm):
		all = append(all, a)
		slices.SortFunc(all, func(a, b ack) int { return cmp.Compare(a.LeaderTerm, b.LeaderTerm) })
		t.acks[id] = all[max(len(all)-acksPerNode, 0):]
	default:
		return
	}
	t.revision++
}

// merge records the acks of the given voters from another table.
func (t *ackTable) merge(acks map[string][]ack, voters []string) {
	for _, id := range voters {
		for _, a := range acks[id] {
			t.record(id, a)
		}
	}
}

// retain discards the acks of all nodes except the given voters. It returns a copy of the rest, and its revision.
func (t *ackTable) retain(voters []string) (map[string][]ack, uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.acks, func(id string, _ []ack) bool { return !slices.Contains(voters, id) })
	out := make(map[string][]ack, len(t.acks))
	for id, all := range t.acks {
		out[id] = slices.Clone(all)
	}
	return out, t.revision
}

// logEnd is the position of the last entry in a log, or in the snapshot if the log has no later entry.
type logEnd struct{ index, term uint64 }

// lacks reports whether a log that ends at e cannot contain the entry of a.
func (e logEnd) lacks(a ack) bool { return e.index < a.Index || e.term < a.Term }

// localLog is what a node knows about its own log when it checks one of its acks.
type localLog struct {
	atOpen    logEnd
	lastIndex uint64 // current last index
	termAt    uint64 // term of the entry at the ack's index; 0 if it is not in the log
	observed  bool   // the node has taken part in the ack's leadership since Open
}

// hasLost reports whether the node has lost the entry of a. An ack from a leadership that the node has not observed was
// made before Open, so the log must have had the entry at that time, whatever has been appended or compacted since.
func (l localLog) hasLost(a ack) bool {
	return (!l.observed && l.atOpen.lacks(a)) || l.lastIndex < a.Index || (l.termAt != 0 && l.termAt != a.Term)
}
