package davlock

import (
	"bufio"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// A snapshot consists of the format version, the log time, the fencing token, the index of the last change, the number
// of locks, the locks sorted by token, and an end marker.
const (
	snapshotVersion = 1
	snapshotEnd     = 0xed
)

// Snapshot captures the current state and returns a function that serializes it. The function may run concurrently with
// later calls to Apply.
func (m *StateMachine) Snapshot() func(io.Writer) error {
	m.mu.RLock()
	defer m.mu.RUnlock()
	b := []byte{snapshotVersion}
	for _, n := range []uint64{uint64(m.logTime), m.fence, m.changed, uint64(m.set.Len())} {
		b = op.AppendUvarint(b, n)
	}

	locks := slices.Collect(m.set.All())
	return func(to io.Writer) error {
		slices.SortFunc(locks, func(a, b *Lock) int { return strings.Compare(a.Token, b.Token) })
		w := bufio.NewWriter(to) // write errors are sticky and reported by Flush
		for _, l := range locks {
			w.Write(b)
			b = appendLock(b[:0], l)
			b = op.AppendUvarint(b, uint64(l.Expires.UnixNano()))
		}
		w.Write(append(b, snapshotEnd))
		if err := w.Flush(); err != nil {
			return fmt.Errorf("write lock snapshot: %w", err)
		}
		return nil
	}
}

// Restore decodes a snapshot without changing the table, and returns a function that replaces the table's state with
// it.
func (m *StateMachine) Restore(from io.Reader) (install func(), err error) {
	s, ok := from.(*op.Stream)
	if !ok {
		s = op.NewStream(from)
	}

	restored := New()
	restored.read(s)
	if s.Err() != nil {
		return nil, fmt.Errorf("read lock snapshot: %w", s.Err())
	}

	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.set = restored.set
		m.logTime = restored.logTime
		m.fence = restored.fence
		m.changed = restored.changed
	}, nil
}

func (m *StateMachine) read(s *op.Stream) {
	if v := s.Byte(); v != snapshotVersion {
		s.Fail(fmt.Errorf("unsupported version %d", v))
	}

	m.logTime = time.Duration(readTime(s).UnixNano())
	m.fence = s.Uvarint()
	m.changed = s.Uvarint()
	last := ""
	for n := s.Count(MaxLocks); n > 0 && s.Err() == nil; n-- {
		l := readLock(s, s.String)
		l.Expires = readTime(s)
		if l.Token <= last || !m.set.HasCapacity(l) {
			s.Fail(op.ErrCorrupt)
			return
		}
		last = l.Token
		m.set.Put(l)
	}

	if s.Byte() != snapshotEnd {
		s.Fail(op.ErrCorrupt)
	}
}
