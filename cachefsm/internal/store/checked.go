package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"runtime/debug"
	"sync/atomic"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/cohortd/cohort/cachefsm/damage"
	"github.com/cohortd/cohort/cachefsm/op"
)

// checksumTag starts a stored checksum and gives its version. The CRC-32C follows, big-endian.
const checksumTag = "crc1"

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func checksum(parts ...[]byte) []byte {
	var sum uint32
	for _, p := range parts {
		sum = crc32.Update(sum, castagnoli, p)
	}
	return binary.BigEndian.AppendUint32([]byte(checksumTag), sum)
}

func entryChecksum(l *raft.Log) []byte {
	header := binary.BigEndian.AppendUint64(make([]byte, 0, 17), l.Index)
	header = binary.BigEndian.AppendUint64(header, l.Term)
	header = append(header, byte(l.Type))
	return checksum(header, l.Data)
}

// checkedStore wraps a store to add checksums, and to report damage as a *damage.Error instead of a crash.
//
// The checksum of an entry is in its Extensions field, only on disk. The checksum of a number follows its eight bytes.
type checkedStore struct {
	store   *raftboltdb.BoltStore
	path    string
	fail    func(action string, err error) error
	crashed atomic.Pointer[damage.Error] // the store has panicked and may still hold its locks
}

// guard calls f. It converts a panic, or a fault in the mapped file, to an error that all later calls return too.
func (s *checkedStore) guard(f func() error) (err error) {
	if crash := s.crashed.Load(); crash != nil {
		return crash
	}
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))

	defer func() {
		p := recover()
		if p == nil {
			return
		}
		if _, fault := p.(interface{ Addr() uintptr }); fault {
			p = "a part of it is missing or unreadable"
		}
		crash := &damage.Error{Path: s.path, Cause: fmt.Errorf("%v", p)}
		s.crashed.Store(crash)
		err = s.fail("access raft storage", crash)
	}()
	return f()
}

func guarded[T any](s *checkedStore, f func() (T, error)) (v T, err error) {
	err = s.guard(func() (err error) {
		v, err = f()
		return err
	})
	return v, err
}

// FirstIndex implements raft.LogStore.
func (s *checkedStore) FirstIndex() (uint64, error) { return guarded(s, s.store.FirstIndex) }

// LastIndex implements raft.LogStore.
func (s *checkedStore) LastIndex() (uint64, error) { return guarded(s, s.store.LastIndex) }

// GetLog reads an entry and verifies it.
func (s *checkedStore) GetLog(index uint64, l *raft.Log) error {
	return s.guard(func() error {
		*l = raft.Log{}
		switch err := s.store.GetLog(index, l); {
		case errors.Is(err, raft.ErrLogNotFound):
			return err
		case err != nil:
			return damage.Errorf(s.path, "read entry %d: %w", index, err)
		case l.Index != index || !bytes.Equal(l.Extensions, entryChecksum(l)):
			return damage.Errorf(s.path, "entry %d does not match its checksum", index)
		}
		l.Extensions = nil
		return nil
	})
}

// StoreLog implements raft.LogStore.
func (s *checkedStore) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

// StoreLogs stores copies of the entries with checksums. The originals are shared with other goroutines.
func (s *checkedStore) StoreLogs(ls []*raft.Log) error {
	copies := make([]*raft.Log, len(ls))
	for i, l := range ls {
		c := *l
		c.Extensions = entryChecksum(l)
		copies[i] = &c
	}
	return s.guard(func() error { return s.store.StoreLogs(copies) })
}

// DeleteRange implements raft.LogStore.
func (s *checkedStore) DeleteRange(from, to uint64) error {
	return s.guard(func() error { return s.store.DeleteRange(from, to) })
}

// Set implements raft.StableStore.
func (s *checkedStore) Set(key, value []byte) error {
	return s.guard(func() error { return s.store.Set(key, value) })
}

// Get implements raft.StableStore.
func (s *checkedStore) Get(key []byte) ([]byte, error) {
	return guarded(s, func() ([]byte, error) { return s.store.Get(key) })
}

// SetUint64 stores a number with a checksum, which checkBolt verifies.
func (s *checkedStore) SetUint64(key []byte, n uint64) error {
	value := binary.BigEndian.AppendUint64(nil, n)
	return s.Set(key, append(value, checksum(key, value)...))
}

// GetUint64 implements raft.StableStore.
func (s *checkedStore) GetUint64(key []byte) (uint64, error) {
	return guarded(s, func() (uint64, error) { return s.store.GetUint64(key) })
}

// Close closes the store, unless it has crashed: closing it could then block forever.
func (s *checkedStore) Close() error {
	if s.crashed.Load() != nil {
		return nil
	}
	return s.guard(s.store.Close)
}

// checkEntries verifies that the log continues the snapshot at index snapshot. Unless lazy is set, it also verifies the
// checksum and the format level of every entry.
func (s *checkedStore) checkEntries(snapshot uint64, lazy bool) error {
	first, err := s.FirstIndex()
	if err != nil {
		return err
	}

	last, err := s.LastIndex()
	if err != nil {
		return err
	}

	if first > snapshot+1 {
		return damage.Errorf(s.path, "entry %d is missing, and no snapshot contains it", first-1)
	}

	var l raft.Log
	for i := max(first, 1); i <= last && !lazy; i++ {
		err := s.GetLog(i, &l)
		if errors.Is(err, raft.ErrLogNotFound) {
			return damage.Errorf(s.path, "entry %d is missing", i)
		}
		if err != nil {
			return err
		}

		if l.Type != raft.LogCommand {
			continue
		}
		if _, err := op.ParseEntry(l.Data); err != nil {
			return fmt.Errorf("read entry %d of %s: %w", i, s.path, err)
		}
	}
	return nil
}
