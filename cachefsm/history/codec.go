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
	b := newCommand(kindPublish)
	b = appendTime(b, now)
	b = op.AppendBytes(b, c.Legion)
	b = op.AppendUvarint(b, c.Epoch)
	b = op.AppendBytes(b, clip(oldName, maxName))
	return op.AppendBytes(b, clip(newName, maxName))
}

// SetMember encodes a command that updates a member and appends an event for each difference.
func SetMember(m Member, now time.Time) []byte {
	b := newCommand(kindMember)
	b = appendTime(b, now)
	return appendMember(b, m)
}

// RemoveMember encodes a command that removes a member and appends an event if it was one.
func RemoveMember(id string, now time.Time) []byte {
	b := newCommand(kindRemove)
	b = appendTime(b, now)
	return op.AppendBytes(b, id)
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

// decoder wraps op.Reader and enforces the size limits of the history.
type decoder struct {
	op.Reader
	invalid bool
}

func (d *decoder) text(limit int) string {
	b := d.Bytes()
	d.invalid = d.invalid || len(b) > limit
	return string(b)
}

func (d *decoder) count(limit int) int {
	n := d.Uvarint()
	if n > uint64(limit) {
		d.invalid = true
		return 0
	}
	return int(n)
}

// maxMillis is the end of the year 9999. Later times cannot be encoded as JSON.
const maxMillis = 253402300799999

func (d *decoder) millis() int64           { return min(max(d.Varint(), 0), maxMillis) }
func (d *decoder) duration() time.Duration { return time.Duration(d.Varint()) }
func (d *decoder) bool() bool              { return d.Byte() != 0 }
func (d *decoder) done() bool              { return d.Done() && !d.invalid }

func appendEvent(b []byte, e Event) []byte {
	b = op.AppendUvarint(b, e.Seq)
	b = op.AppendUvarint(b, e.Token)
	b = op.AppendUvarint(b, e.Epoch)
	b = op.AppendUvarint(b, e.OldEpoch)
	b = op.AppendUvarint(b, e.Count)
	b = appendTime(b, e.Time)
	b = op.AppendBytes(b, string(e.Kind))
	b = op.AppendBytes(b, e.Node)
	b = op.AppendBytes(b, e.Legion)
	b = op.AppendBytes(b, e.Daemon)
	b = op.AppendBytes(b, e.OldLord)
	b = op.AppendBytes(b, string(e.Cause))
	b = op.AppendBytes(b, e.Detail)
	b = op.AppendBytes(b, e.Lock)
	b = op.AppendBytes(b, e.Job)
	b = appendBool(b, e.Client)
	return op.AppendVarint(b, int64(e.Gap))
}

func (d *decoder) event() Event {
	return Event{
		Seq:      d.Uvarint(),
		Token:    d.Uvarint(),
		Epoch:    d.Uvarint(),
		OldEpoch: d.Uvarint(),
		Count:    d.Uvarint(),
		Time:     time.UnixMilli(d.millis()).UTC(),
		Kind:     Kind(d.text(maxName)),
		Node:     d.text(maxName),
		Legion:   d.text(maxName),
		Daemon:   d.text(maxName),
		OldLord:  d.text(maxName),
		Cause:    Cause(d.text(maxName)),
		Detail:   d.text(maxDetail),
		Lock:     d.text(maxName),
		Job:      d.text(maxName),
		Client:   d.bool(),
		Gap:      d.duration(),
	}
}

func appendMember(b []byte, m Member) []byte {
	b = op.AppendBytes(b, m.ID)
	b = op.AppendBytes(b, clip(m.Name, maxName))
	b = appendBool(b, m.Voter)
	b = appendBool(b, m.Client)
	b = appendBool(b, m.Down)
	return op.AppendUvarint(b, m.Incarnation)
}

func (d *decoder) member() Member {
	return Member{ID: d.text(maxKey), Name: d.text(maxName), Voter: d.bool(), Client: d.bool(), Down: d.bool(), Incarnation: d.Uvarint()}
}

func appendLordship(b []byte, l lordship) []byte {
	b = op.AppendBytes(b, l.holder)
	b = op.AppendBytes(b, l.name)
	b = op.AppendBytes(b, string(l.explained))
	b = op.AppendBytes(b, string(l.cause))
	b = op.AppendUvarint(b, l.epoch)
	b = op.AppendVarint(b, int64(l.activeAt))
	b = op.AppendVarint(b, l.activeWall)
	return appendBool(b, l.reported)
}

func (d *decoder) lordship() lordship {
	return lordship{
		holder: d.text(maxKey), name: d.text(maxName), explained: Cause(d.text(maxName)), cause: Cause(d.text(maxName)), epoch: d.Uvarint(),
		activeAt: d.duration(), activeWall: d.Varint(), reported: d.bool(),
	}
}

// encode returns the deterministic encoding of s.
func (s *state) encode() []byte {
	b := []byte{version}
	b = op.AppendUvarint(b, s.lastSeq)
	b = appendBool(b, s.clockSet)
	b = op.AppendVarint(b, s.wallOffset)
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
		b = op.AppendBytes(b, legion)
		b = appendLordship(b, s.lordships[legion])
	}

	b = op.AppendUvarint(b, uint64(len(s.pending)))
	for _, p := range s.pending {
		b = op.AppendBytes(b, p.legion)
		b = op.AppendBytes(b, p.holder)
		b = op.AppendUvarint(b, p.epoch)
		b = op.AppendVarint(b, int64(p.at))
		b = appendLordship(b, p.previous)
	}
	return b
}

func decodeState(b []byte) (state, error) {
	d := &decoder{Reader: op.NewReader(b)}
	s := newState()
	if d.Byte() != version {
		return state{}, errFormat
	}

	s.lastSeq = d.Uvarint()
	s.clockSet = d.bool()
	s.wallOffset = d.Varint()
	for range d.count(maxEvents) {
		s.events = append(s.events, d.event())
	}

	for range d.count(MaxMembers) {
		m := d.member()
		s.members[m.ID] = m
	}

	for range d.count(maxLegions) {
		legion := d.text(maxKey)
		s.lordships[legion] = d.lordship()
	}

	for range d.count(maxPending) {
		s.pending = append(s.pending, election{
			legion:   d.text(maxKey),
			holder:   d.text(maxKey),
			epoch:    d.Uvarint(),
			at:       d.duration(),
			previous: d.lordship(),
		})
	}

	if !d.done() || !s.withinCapacity() {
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
