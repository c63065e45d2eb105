package ratelimit

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// The encoding of a snapshot, with the conventions of the ops:
//
//	snapshot = version diverged time salted serial salt count { table } count { grant } end
//	table    = name cursor evictions count { key rates } count { key generation count { series expires value } }
//	grant    = serial time tokens count { limit key cost count { series } }
//
// Tables are sorted by name and overrides by key. Records keep their order.
const (
	snapshotVersion = 1
	snapshotEnd     = 0xed
)

// snapshot captures the state and returns a function that encodes it. The function may run concurrently with later ops.
func (s *state) snapshot() func(io.Writer) error {
	tail := appendGrants(nil, s.grants.list)
	head := appendInt([]byte{snapshotVersion, bitIf(s.diverged, 1)}, s.at)
	head = op.AppendBytes(op.AppendUvarint(append(head, bitIf(s.salted, 1)), s.serial), s.salt[:])
	head = appendInt(head, len(s.tables))
	var tables []*table
	for _, t := range s.tables {
		tables = append(tables, t.freeze())
	}
	return func(to io.Writer) error {
		w := bufio.NewWriterSize(to, 64<<10) // write errors are sticky and reported by Flush
		w.Write(head)
		for _, t := range tables {
			t.write(w)
		}
		w.Write(tail)
		w.WriteByte(snapshotEnd)
		if err := w.Flush(); err != nil {
			return fmt.Errorf("write rate limit snapshot: %w", err)
		}
		return nil
	}
}

func (t *table) write(w *bufio.Writer) {
	b := op.AppendUvarint(appendInt(op.AppendBytes(nil, t.name), t.cursor), t.evictions)
	b = appendInt(b, len(t.overrides))
	for _, key := range slices.SortedFunc(maps.Keys(t.overrides), func(a, b Key) int { return bytes.Compare(a[:], b[:]) }) {
		b = appendRates(op.AppendBytes(b, key[:]), t.overrides[key])
	}
	w.Write(appendInt(b, t.len))
	for pos := range t.len {
		r, rest := t.record(pos), t.rest(pos)
		b = appendInt(op.AppendUvarint(op.AppendBytes(b[:0], r.key[:]), r.generation), 1+len(rest))
		b = appendEntry(b, r.first)
		for _, e := range rest {
			b = appendEntry(b, e)
		}
		if _, err := w.Write(b); err != nil {
			return
		}
	}
}

func appendEntry(b []byte, e entry) []byte {
	return appendInt(appendInt(appendInt(b, e.series), e.expires), e.value)
}

func appendGrants(b []byte, list []grant) []byte {
	b = appendInt(b, len(list))
	for _, g := range list {
		b = appendInt(appendInt(appendInt(op.AppendUvarint(b, g.serial), g.at), g.tokens), len(g.debits))
		for _, d := range g.debits {
			b = appendInt(appendInt(appendTarget(b, d.limit, d.key), d.cost), len(d.series))
			for _, window := range d.series {
				b = appendInt(b, window)
			}
		}
	}
	return b
}

// readState decodes a snapshot.
func readState(from io.Reader) (*state, error) {
	in, ok := from.(*op.Stream)
	if !ok {
		in = op.NewStream(from)
	}
	s := &state{}
	s.read(snapshotReader{in})
	if in.Err() != nil {
		return nil, fmt.Errorf("read rate limit snapshot: %w", in.Err())
	}
	return s, nil
}

// snapshotReader reads the fields of a snapshot and checks their ranges.
type snapshotReader struct{ *op.Stream }

func (in snapshotReader) require(ok bool) {
	if !ok {
		in.Fail(op.ErrCorrupt)
	}
}

func (in snapshotReader) int() int64 {
	v := in.Uvarint()
	in.require(v <= math.MaxInt64)
	return int64(v & math.MaxInt64)
}

// fill reads a byte string of exactly len(b) bytes into b.
func (in snapshotReader) fill(b []byte) { in.require(copy(b, in.Bytes(len(b))) == len(b)) }

func (s *state) read(in snapshotReader) {
	if version := in.Byte(); version != snapshotVersion {
		in.Fail(fmt.Errorf("unsupported version %d", version))
	}
	s.diverged, s.at = in.Count(1) == 1, time.Duration(in.int())
	s.salted, s.serial = in.Count(1) == 1, uint64(in.int())
	in.require(!s.diverged || !s.salted)
	in.fill(s.salt[:])
	previous := ""
	for n := in.int(); n > 0 && in.Err() == nil; n-- {
		t := readTable(in)
		in.require(t.name > previous)
		s.tables, previous = append(s.tables, t), t.name
	}
	last := uint64(0)
	for n := in.Count(maxGrants); n > 0 && in.Err() == nil; n-- {
		g := readGrant(in)
		in.require(g.serial > last)
		s.grants.add(g)
		last = g.serial
	}
	in.require(in.Byte() == snapshotEnd)
}

func readGrant(in snapshotReader) grant {
	g := grant{serial: in.Uvarint(), at: time.Duration(in.int()), tokens: int64(in.Count(MaxTokens))}
	for range in.Count(MaxChecks) {
		var d grantDebit
		d.limit = in.String(MaxName)
		in.fill(d.key[:])
		d.cost = in.int()
		in.require(d.cost <= MaxCount)
		for range in.Count(MaxRates) {
			window := series(in.int())
			in.require(window.kind() == Window && window.valid())
			d.series = append(d.series, window)
		}
		g.debits = append(g.debits, d)
	}
	return g
}

func readTable(in snapshotReader) *table {
	t := newTable(in.String(MaxName))
	t.cursor, t.evictions = in.Count(MaxKeys+MaxOverrides), in.Uvarint()
	var key Key
	for n := in.Count(MaxOverrides); n > 0 && in.Err() == nil; n-- {
		in.fill(key[:])
		rates := make([]Rate, in.Count(MaxRates))
		for i := range rates {
			rates[i] = Rate{Kind(in.Byte()), in.int(), time.Duration(in.int())}
		}
		in.require(ValidateRates(rates) == nil)
		t.overrides[key] = rates
	}
	var es entries
	for n := in.Count(MaxKeys + MaxOverrides); n > 0; n-- {
		in.fill(key[:])
		generation := in.Uvarint()
		es = es[:0]
		for k := in.int(); k > 0 && in.Err() == nil; k-- {
			e := entry{series(in.int()), time.Duration(in.int()), in.int()}
			in.require(e.series.valid() && (e.series == slotSeries || e.value <= MaxCount))
			es = append(es, e)
		}
		if in.require(len(es) > 0); in.Err() != nil {
			return t
		}
		if t.overrides[key] != nil {
			in.require(t.pinned == t.len)
			t.pinned++
		}
		t.push(key, generation, es)
	}
	in.require(t.reindex())
	return t
}
