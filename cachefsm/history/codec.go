package history

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

const (
	// FirstKind is the first byte of every command. Lease commands start with their version, which is lower.
	FirstKind = 0x80
	// version is the second byte of every command and the first byte of the encoded state.
	version = 1
)

// Command kinds. The values are stored in the raft log and must never be reused.
const (
	kindRecord  = 1
	kindPublish = 2
	kindMember  = 3
	kindRemove  = 4
	kindClock   = 5
	kindLastSeq = 64 // read-only; never written to the log
)

var errFormat = errors.New("history: malformed state or unknown format version")

func newCommand(kind byte) []byte { return []byte{FirstKind, version, kind} }

func appendTime(b []byte, t time.Time) []byte { return op.AppendVarint(b, t.UnixMilli()) }

// Record encodes a command that appends e, unless the history has an event with the same non-zero Token.
func Record(e Event) []byte { return appendEvent(newCommand(kindRecord), e.normalized()) }

// Publish encodes a command that turns the pending change c into an event. It supplies what Apply cannot know: the
// wall-clock time and the names of the nodes. A name is empty if it is unknown.
func Publish(c Change, now time.Time, oldName, newName string) []byte {
	b := op.AppendUvarint(op.AppendBytes(appendTime(newCommand(kindPublish), now), c.Legion), c.Epoch)
	return op.AppendBytes(op.AppendBytes(b, clip(oldName, maxName)), clip(newName, maxName))
}

// SetMember encodes a command that updates a member and appends an event for each difference.
func SetMember(m Member, now time.Time) []byte {
	return appendMember(appendTime(newCommand(kindMember), now), m)
}

// RemoveMember encodes a command that removes a member and appends an event if it was one.
func RemoveMember(id string, now time.Time) []byte {
	return op.AppendBytes(appendTime(newCommand(kindRemove), now), id)
}

// SetClock encodes a command that relates the timestamps of the log to the wall clock. The log's clock does not advance
// while there is no leader, so each new leader sends it.
func SetClock(now time.Time) []byte { return appendTime(newCommand(kindClock), now) }

// LastSeq encodes a read-only request for the Seq of the latest event, which is returned in Result.Num.
func LastSeq() []byte { return newCommand(kindLastSeq) }

func appendBool(b []byte, v bool) []byte {
	if v {
		return append(b, 1)
	}
	return append(b, 0)
}

func appendTexts(b []byte, all ...string) []byte {
	for _, s := range all {
		b = op.AppendBytes(b, s)
	}
	return b
}

func appendNumbers(b []byte, all ...uint64) []byte {
	for _, v := range all {
		b = op.AppendUvarint(b, v)
	}
	return b
}

// decoder wraps op.Reader and enforces the size limits of the history.
type decoder struct {
	op.Reader
	invalid bool
}

func (r *decoder) text(limit int) string {
	b := r.Bytes()
	r.invalid = r.invalid || len(b) > limit
	return string(b)
}

func (r *decoder) count(limit int) int {
	n := r.Uvarint()
	if n > uint64(limit) {
		r.invalid = true
		return 0
	}
	return int(n)
}

// maxMillis is the end of the year 9999. Later times cannot be encoded as JSON.
const maxMillis = 253402300799999

func (r *decoder) millis() int64           { return min(max(r.Varint(), 0), maxMillis) }
func (r *decoder) duration() time.Duration { return time.Duration(r.Varint()) }
func (r *decoder) bool() bool              { return r.Byte() != 0 }
func (r *decoder) done() bool              { return r.Done() && !r.invalid }

func appendEvent(b []byte, e Event) []byte {
	b = appendTime(appendNumbers(b, e.Seq, e.Token, e.Epoch, e.OldEpoch, e.Count), e.Time)
	b = appendTexts(b, string(e.Kind), e.Node, e.Legion, e.Daemon, e.OldLord, string(e.Cause), e.Detail, e.Lock, e.Job)
	return op.AppendVarint(b, int64(e.Gap))
}

func (r *decoder) event() Event {
	return Event{
		Seq:      r.Uvarint(),
		Token:    r.Uvarint(),
		Epoch:    r.Uvarint(),
		OldEpoch: r.Uvarint(),
		Count:    r.Uvarint(),
		Time:     time.UnixMilli(r.millis()).UTC(),
		Kind:     Kind(r.text(maxName)),
		Node:     r.text(maxName),
		Legion:   r.text(maxName),
		Daemon:   r.text(maxName),
		OldLord:  r.text(maxName),
		Cause:    Cause(r.text(maxName)),
		Detail:   r.text(maxDetail),
		Lock:     r.text(maxName),
		Job:      r.text(maxName),
		Gap:      r.duration(),
	}
}

func appendMember(b []byte, m Member) []byte {
	b = appendBool(appendBool(appendTexts(b, m.ID, clip(m.Name, maxName)), m.Voter), m.Down)
	return op.AppendUvarint(b, m.Incarnation)
}

func (r *decoder) member() Member {
	return Member{ID: r.text(maxKey), Name: r.text(maxName), Voter: r.bool(), Down: r.bool(), Incarnation: r.Uvarint()}
}

func appendLordship(b []byte, l lordship) []byte {
	b = appendNumbers(appendTexts(b, l.holder, l.name, string(l.explained), string(l.cause)), l.epoch)
	b = op.AppendVarint(op.AppendVarint(b, int64(l.activeAt)), l.activeWall)
	return appendBool(b, l.reported)
}

func (r *decoder) lordship() lordship {
	return lordship{
		holder: r.text(maxKey), name: r.text(maxName), explained: Cause(r.text(maxName)), cause: Cause(r.text(maxName)), epoch: r.Uvarint(),
		activeAt: r.duration(), activeWall: r.Varint(), reported: r.bool(),
	}
}

// encode returns the deterministic encoding of s.
func (s *state) encode() []byte {
	b := op.AppendVarint(appendBool(appendNumbers([]byte{version}, s.lastSeq), s.clockSet), s.wallOffset)
	b = op.AppendUvarint(b, uint64(len(s.events)))
	for _, e := range s.events {
		b = appendEvent(b, e)
	}
	b = op.AppendUvarint(b, uint64(len(s.members)))
	for _, id := range slices.Sorted(maps.Keys(s.members)) {
		b = appendMember(b, s.members[id])
	}
	b = op.AppendUvarint(b, uint64(len(s.lordships)))
	for _, legion := range slices.Sorted(maps.Keys(s.lordships)) {
		b = appendLordship(op.AppendBytes(b, legion), s.lordships[legion])
	}
	b = op.AppendUvarint(b, uint64(len(s.pending)))
	for _, p := range s.pending {
		b = appendLordship(op.AppendVarint(appendNumbers(appendTexts(b, p.legion, p.holder), p.epoch), int64(p.at)), p.previous)
	}
	return b
}

func decodeState(b []byte) (state, error) {
	r := &decoder{Reader: op.NewReader(b)}
	s := newState()
	if r.Byte() != version {
		return state{}, errFormat
	}
	s.lastSeq = r.Uvarint()
	s.clockSet = r.bool()
	s.wallOffset = r.Varint()
	for range r.count(maxEvents) {
		s.events = append(s.events, r.event())
	}
	for range r.count(maxMembers) {
		m := r.member()
		s.members[m.ID] = m
	}
	for range r.count(maxLegions) {
		legion := r.text(maxKey)
		s.lordships[legion] = r.lordship()
	}
	for range r.count(maxPending) {
		s.pending = append(s.pending, election{
			legion:   r.text(maxKey),
			holder:   r.text(maxKey),
			epoch:    r.Uvarint(),
			at:       r.duration(),
			previous: r.lordship(),
		})
	}
	if !r.done() || !s.withinCapacity() {
		return state{}, errFormat
	}
	return s, nil
}

// EncodeEvents encodes the result of StateMachine.Events for a file.
func EncodeEvents(events []Event) []byte { return (&state{events: events}).encode() }

// DecodeEvents is the inverse of EncodeEvents.
func DecodeEvents(b []byte) ([]Event, error) {
	s, err := decodeState(b)
	return s.events, err
}
