// Package history is the replicated event history of a cluster. Its [StateMachine] is part of the control group, and
// observes the lease state machine.
//
// Lord changes are derived from the lease commands themselves, so none is missed or recorded twice, whichever nodes
// fail. Apply knows neither the wall clock nor node names; a change therefore stays pending until the leader publishes
// it with both. Membership events are the differences from a replicated member list. All other events are recorded by
// the node on which they happen.
//
// This package is an implementation detail of cohort and carries no compatibility promise.
package history

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
)

// MaxMembers is the number of members that the history tracks. It refuses further ones.
const MaxMembers = 256

const (
	maxLegions = 256
	maxPending = 64

	maxSnapshot = 16 << 20 // bytes; far above the size of a full history
)

// state is the replicated state of the history.
type state struct {
	lastSeq    uint64
	wallOffset int64   // Unix time minus the log's clock, in milliseconds
	clockSet   bool    // a leader has set wallOffset
	events     []Event // by Seq
	members    map[string]Member
	lordships  map[string]lordship // the latest of each legion
	pending    []election          // not yet published, oldest first
}

func newState() state { return state{members: map[string]Member{}, lordships: map[string]lordship{}} }

func (s *state) clone() state {
	c := *s
	c.events = slices.Clone(s.events)
	c.pending = slices.Clone(s.pending)
	c.members = maps.Clone(s.members)
	c.lordships = maps.Clone(s.lordships)
	return c
}

func (s *state) withinCapacity() bool {
	counts := map[class]int{}
	for _, e := range s.events {
		c := e.Kind.class()
		counts[c]++
		if counts[c] > c.capacity {
			return false
		}
	}
	return true
}

// add appends an event. If its class is full, it evicts the oldest event of the subject that has the most, so that
// one flapping legion, daemon or node displaces only its own events.
func (s *state) add(e Event) {
	s.lastSeq++
	e.Seq = s.lastSeq
	s.events = append(s.events, e.normalized())
	c := e.Kind.class()
	total := 0
	largest := 0
	counts := map[[2]string]int{}
	for _, e := range s.events {
		if e.Kind.class() == c {
			counts[e.subject()]++
			total++
			largest = max(largest, counts[e.subject()])
		}
	}

	if total > c.capacity {
		i := slices.IndexFunc(s.events, func(e Event) bool { return e.Kind.class() == c && counts[e.subject()] == largest })
		s.events = slices.Delete(s.events, i, i+1)
	}
}

// StateMachine is the state machine of the event history. Create it with New. The methods that only read are safe for
// concurrent use.
type StateMachine struct {
	at time.Duration // timestamp of the log entry that is being applied

	mu sync.RWMutex
	state
}

// New returns an empty history that records the lord changes and lost locks of leases. Both must be in the same raft group.
func New(leases *lord.StateMachine) *StateMachine {
	machine := &StateMachine{state: newState()}
	leases.Observe(func(before, after lord.State, cause string) {
		machine.mu.Lock()
		defer machine.mu.Unlock()
		machine.observeLease(before, after, Cause(clip(cause, maxName)), machine.at)
	})
	leases.ObserveLostLocks(machine.recordLostLock)
	return machine
}

func (sm *StateMachine) recordLostLock(l lord.Lock) {
	sm.mu.Lock()
	defer sm.mu.Unlock()
	at := cmp.Or(sm.wall(sm.at), l.Run.Renewed.UnixMilli())
	node := cmp.Or(sm.members[l.Holder].Name, l.Holder)
	sm.add(Event{Kind: LockLost, Time: time.UnixMilli(at), Node: node, Lock: l.Legion, Epoch: l.Epoch, Count: 1})
}

// Timed returns false: nothing in the history expires by the log's clock.
func (sm *StateMachine) Timed() bool { return false }

// Advance sets the time of the lease changes in the next log entry.
func (sm *StateMachine) Advance(at time.Duration) { sm.at = at }

// Read executes a LastSeq request. Any other command returns op.Invalid.
func (sm *StateMachine) Read(cmd []byte) op.Result {
	if !slices.Equal(cmd, LastSeq()) {
		return op.Result{Code: op.Invalid}
	}
	return op.Result{Num: int64(sm.Seq())}
}

// Apply applies one committed command.
func (sm *StateMachine) Apply(_ uint64, at time.Duration, cmd []byte) op.Result {
	d := &decoder{Reader: op.NewReader(cmd)}
	if d.Byte() != FirstKind || d.Byte() != version {
		return op.Result{Code: op.Invalid}
	}

	var apply func() op.Code // runs only if the whole command is well-formed
	switch d.Byte() {
	case kindRecord:
		e := d.event()
		apply = func() op.Code { return sm.record(e) }
	case kindPublish:
		now := d.millis()
		legion := d.text(maxKey)
		epoch := d.Uvarint()
		oldName := d.text(maxName)
		newName := d.text(maxName)
		apply = func() op.Code {
			sm.setClock(now, at)
			return sm.publish(legion, epoch, oldName, newName)
		}
	case kindMember:
		now := d.millis()
		m := d.member()
		apply = func() op.Code { return sm.setMember(m, time.UnixMilli(now)) }
	case kindRemove:
		now := d.millis()
		id := d.text(maxKey)
		apply = func() op.Code { return sm.removeMember(id, time.UnixMilli(now)) }
	case kindClock:
		now := d.millis()
		apply = func() op.Code { sm.setClock(now, at); return op.OK }
	}

	if apply == nil || !d.done() {
		return op.Result{Code: op.Invalid}
	}

	sm.mu.Lock()
	defer sm.mu.Unlock()
	return op.Result{Code: apply()}
}

func (s *state) setClock(now int64, at time.Duration) {
	s.wallOffset = now - at.Milliseconds()
	s.clockSet = true
}

// wall converts a timestamp of the log to Unix milliseconds. It returns 0 if the clock has not been set.
func (s *state) wall(at time.Duration) int64 {
	if !s.clockSet {
		return 0
	}
	return min(max(s.wallOffset+at.Milliseconds(), 0), maxMillis)
}

func (s *state) record(e Event) op.Code {
	switch {
	case e.Kind == "" || e.Kind == LordChanged || e.Kind == NoLord:
		return op.Invalid
	case e.Token != 0 && slices.ContainsFunc(s.events, func(o Event) bool { return o.Token == e.Token }):
		return op.Exists
	}
	s.add(e)
	return op.OK
}

func (s *state) setMember(m Member, now time.Time) op.Code {
	old, known := s.members[m.ID]
	if !known && len(s.members) >= MaxMembers {
		return op.Full
	}

	s.members[m.ID] = m
	add := func(kind Kind, detail string) {
		s.add(Event{Kind: kind, Time: now, Node: m.Name, Client: m.Client, Detail: detail})
	}
	if !known {
		add(MemberAdded, m.role())
		return op.OK
	}

	if old.role() != m.role() {
		add(MemberRole, m.role())
	}

	switch restarted := old.Incarnation != 0 && m.Incarnation != old.Incarnation; {
	case m.Down && !old.Down:
		add(NodeDown, "")
	case !m.Down && restarted:
		add(NodeUp, "restarted")
	case !m.Down && old.Down:
		add(NodeUp, "reachable again")
	}
	return op.OK
}

func (s *state) removeMember(id string, now time.Time) op.Code {
	m, known := s.members[id]
	if !known {
		return op.NotFound
	}
	delete(s.members, id)
	s.add(Event{Kind: MemberRemoved, Time: now, Node: m.Name, Client: m.Client, Detail: m.role()})
	return op.OK
}

// Seq returns the Seq of the latest event on this replica.
func (sm *StateMachine) Seq() uint64 {
	sm.mu.RLock()
	defer sm.mu.RUnlock()
	return sm.lastSeq
}

// Events returns the retained events in the order of Seq.
func (sm *StateMachine) Events() []Event {
	sm.mu.RLock()
	defer sm.mu.RUnlock()
	return slices.Clone(sm.events)
}

// Members returns the recorded members by ID.
func (sm *StateMachine) Members() map[string]Member {
	sm.mu.RLock()
	defer sm.mu.RUnlock()
	return maps.Clone(sm.members)
}

// Snapshot captures the state and returns a function that writes it. Equal states produce equal bytes.
func (sm *StateMachine) Snapshot() func(io.Writer) error {
	sm.mu.RLock()
	s := sm.clone()
	sm.mu.RUnlock()
	return func(w io.Writer) error {
		_, err := w.Write(s.encode())
		return err
	}
}

// Restore decodes a snapshot without changing the state. Calling install replaces the state with it.
func (sm *StateMachine) Restore(from io.Reader) (install func(), err error) {
	b, err := io.ReadAll(io.LimitReader(from, maxSnapshot))
	if err != nil {
		return nil, fmt.Errorf("history: read snapshot: %w", err)
	}

	s, err := decodeState(b)
	if err != nil {
		return nil, err
	}

	return func() {
		sm.mu.Lock()
		defer sm.mu.Unlock()
		sm.state = s
	}, nil
}
