// Package history is the replicated event history of a cluster. Its [StateMachine] wraps the lease state machine in
// the control group, and passes lease commands through unchanged.
//
// Lord changes are derived from the lease commands themselves, so none is missed or recorded twice, whichever nodes
// fail. Apply knows neither the wall clock nor node names; a change therefore stays pending until the leader publishes
// it with both. Membership events are the differences from a replicated member list. All other events are recorded by
// the node on which they happen.
//
// Nothing is recorded until a Start command, which is sent once every member can apply the commands of this package.
// It carries a copy of the history, so it also repairs a replica that ran an older version in the meantime.
//
// This package is an implementation detail of cohort and carries no compatibility promise.
package history

import (
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
)

const (
	maxMembers = 256
	maxLegions = 256
	maxPending = 64
)

// state is the replicated state of the history.
type state struct {
	generation uint64 // number of Start commands that took effect
	recording  bool
	lastSeq    uint64
	wallOffset int64   // Unix time minus the log's clock, in milliseconds
	events     []Event // by Seq
	members    map[string]Member
	lordships  map[string]lordship // the latest of each legion
	pending    []election          // not yet published, oldest first
}

func newState() state { return state{members: map[string]Member{}, lordships: map[string]lordship{}} }

func (s *state) clone() state {
	c := *s
	c.events, c.pending, c.members, c.lordships = slices.Clone(s.events), slices.Clone(s.pending), maps.Clone(s.members), maps.Clone(s.lordships)
	return c
}

func (s *state) withinCapacity() bool {
	counts := map[class]int{}
	for _, e := range s.events {
		c := e.Kind.class()
		if counts[c]++; counts[c] > c.capacity {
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
	c, total, largest, counts := e.Kind.class(), 0, 0, map[[2]string]int{}
	for _, e := range s.events {
		if e.Kind.class() == c {
			counts[e.subject()]++
			total, largest = total+1, max(largest, counts[e.subject()])
		}
	}
	if total > c.capacity {
		i := slices.IndexFunc(s.events, func(e Event) bool { return e.Kind.class() == c && counts[e.subject()] == largest })
		s.events = slices.Delete(s.events, i, i+1)
	}
}

// StateMachine is the state machine of the control group: the leases and the event history. Create it with New. The
// methods that only read are safe for concurrent use.
type StateMachine struct {
	leases *lord.StateMachine
	at     time.Duration // timestamp of the lease command that is being applied

	mu sync.RWMutex
	state
}

// New returns a state machine with an empty history. All commands for leases must go through it from now on.
func New(leases *lord.StateMachine) *StateMachine {
	h := &StateMachine{leases: leases, state: newState()}
	leases.Observe(func(before, after lord.State) {
		h.mu.Lock()
		defer h.mu.Unlock()
		if h.recording {
			h.observeLease(before, after, h.at)
		}
	})
	return h
}

// Timed returns false: nothing in the control group expires by the log's clock.
func (h *StateMachine) Timed() bool { return false }

// Advance does nothing; see Timed.
func (h *StateMachine) Advance(time.Duration) {}

// Read executes LastSeq or a query of the lease state machine.
func (h *StateMachine) Read(cmd []byte) op.Result {
	if slices.Equal(cmd, LastSeq()) {
		return op.Result{Num: int64(h.Status().LastSeq)}
	}
	return h.leases.Read(cmd)
}

// Apply applies one committed command. While the history is not recording, it refuses all its commands but Start.
func (h *StateMachine) Apply(index uint64, at time.Duration, cmd []byte) op.Result {
	if len(cmd) == 0 || cmd[0] != commandPrefix {
		h.at = at
		return h.leases.Apply(index, at, cmd)
	}
	r := &decoder{Reader: op.NewReader(cmd[1:])}
	if r.Byte() != version {
		return op.Result{Code: op.Invalid}
	}
	kind := r.Byte()
	var apply func() op.Code // runs only if the whole command is well-formed
	switch kind {
	case kindStart:
		now, copied := r.millis(), r.Bytes()
		apply = func() op.Code { return h.start(copied, now, at) }
	case kindPause:
		generation := r.Uvarint()
		apply = func() op.Code { return h.pause(generation) }
	case kindRecord:
		e := r.event()
		apply = func() op.Code { return h.record(e) }
	case kindExplain:
		x := Explanation{Legion: r.text(maxKey), Epoch: r.Uvarint(), Cause: Cause(r.text(maxName)), ByLord: r.bool()}
		apply = func() op.Code { return h.explain(x) }
	case kindPublish:
		now, legion, epoch, oldName, newName := r.millis(), r.text(maxKey), r.Uvarint(), r.text(maxName), r.text(maxName)
		apply = func() op.Code {
			h.setClock(now, at)
			return h.publish(legion, epoch, oldName, newName)
		}
	case kindMember:
		now, m := r.millis(), r.member()
		apply = func() op.Code { return h.setMember(m, time.UnixMilli(now)) }
	case kindRemove:
		now, id := r.millis(), r.text(maxKey)
		apply = func() op.Code { return h.removeMember(id, time.UnixMilli(now)) }
	case kindClock:
		now := r.millis()
		apply = func() op.Code { h.setClock(now, at); return op.OK }
	}
	if apply == nil || !r.done() {
		return op.Result{Code: op.Invalid}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.recording && kind != kindStart {
		return op.Result{Code: op.Refused}
	}
	return op.Result{Code: apply()}
}

func (s *state) setClock(now int64, at time.Duration) { s.wallOffset = now - at.Milliseconds() }

// wall converts a timestamp of the log to Unix milliseconds.
func (s *state) wall(at time.Duration) int64 {
	return min(max(s.wallOffset+at.Milliseconds(), 0), maxMillis)
}

// Start encodes a command that starts recording on every replica, from a copy of this replica's history. Of several
// concurrent ones, the first takes effect. The first Start of a cluster adopts members without an event for each.
func (h *StateMachine) Start(members []Member, now time.Time) []byte {
	h.mu.RLock()
	s := h.clone()
	h.mu.RUnlock()
	if s.generation == 0 {
		for _, m := range members[:min(len(members), maxMembers)] {
			s.members[m.ID] = m
		}
	}
	s.generation++
	return op.AppendBytes(appendTime(newCommand(kindStart), now), s.encode())
}

func (h *StateMachine) start(copied []byte, now int64, at time.Duration) op.Code {
	s, err := decodeState(copied)
	switch {
	case err != nil:
		return op.Invalid
	case s.generation <= h.generation:
		return op.Refused
	}
	h.state, h.recording = s, true
	h.setClock(now, at)
	var names []string
	for _, m := range h.members {
		names = append(names, m.Name)
	}
	slices.Sort(names)
	h.add(Event{Kind: Started, Time: time.UnixMilli(now), Detail: "members: " + strings.Join(names, ", ")})
	for _, legion := range h.leases.Legions() {
		h.adoptLease(h.leases.State(legion), at)
	}
	return op.OK
}

func (s *state) pause(generation uint64) op.Code {
	if generation != s.generation {
		return op.Refused
	}
	s.recording = false
	return op.OK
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
	if !known && len(s.members) >= maxMembers {
		return op.Full
	}
	s.members[m.ID] = m
	add := func(kind Kind, detail string) { s.add(Event{Kind: kind, Time: now, Node: m.Name, Detail: detail}) }
	if !known {
		add(MemberAdded, m.role())
		return op.OK
	}
	if old.Voter != m.Voter {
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
	s.add(Event{Kind: MemberRemoved, Time: now, Node: m.Name, Detail: m.role()})
	return op.OK
}

// Status summarizes the state of a history.
type Status struct {
	Recording  bool
	Generation uint64 // 0 until recording first starts
	LastSeq    uint64
}

// Status returns the status of this replica.
func (h *StateMachine) Status() Status {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return Status{h.recording, h.generation, h.lastSeq}
}

// Events returns the retained events in the order of Seq.
func (h *StateMachine) Events() []Event {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return slices.Clone(h.events)
}

// Members returns the recorded members by ID.
func (h *StateMachine) Members() map[string]Member {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return maps.Clone(h.members)
}

// Snapshot captures the state and returns a function that writes it. The history is an attachment of the lease
// snapshot, so a version without a history can load it.
func (h *StateMachine) Snapshot() func(io.Writer) error {
	h.mu.RLock()
	s := h.clone()
	h.mu.RUnlock()
	write := h.leases.SnapshotWithAttachment()
	return func(w io.Writer) error {
		if s.generation == 0 {
			return write(w, nil)
		}
		return write(w, s.encode())
	}
}

// Restore decodes a snapshot, with or without a history. Calling install replaces the state with it.
func (h *StateMachine) Restore(from io.Reader) (install func(), err error) {
	installLeases, attachment, err := h.leases.RestoreWithAttachment(from)
	if err != nil {
		return nil, err
	}
	s := newState()
	if len(attachment) > 0 {
		if s, err = decodeState(attachment); err != nil {
			return nil, err
		}
	}
	return func() {
		installLeases()
		h.mu.Lock()
		defer h.mu.Unlock()
		h.state = s
	}, nil
}
