package store

import (
	"slices"
	"sync"

	"github.com/hashicorp/raft"
)

// entrySizes holds the size of each entry of the log, because a large log is not in the page cache and is slow to read. The
// zero value is empty. It is safe for concurrent use.
type entrySizes struct {
	mu      sync.Mutex
	first   uint64  // index of the first entry
	offsets []int64 // bytes before each entry and after the last one, from an arbitrary origin; nil without entries
}

// end returns the index after the last entry. It requires s.mu.
func (s *entrySizes) end() uint64 { return s.first + uint64(max(len(s.offsets), 1)-1) }

// record makes index the last entry. An entry that does not continue the log replaces it.
func (s *entrySizes) record(index uint64, bytes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.offsets == nil || index < s.first || index > s.end() {
		s.first = index
		s.offsets = []int64{0}
	}

	position := index - s.first
	s.offsets = append(s.offsets[:position+1], s.offsets[position]+int64(bytes))
}

// forget removes the entries from first to last, which must include the start or the end of the log.
func (s *entrySizes) forget(first, last uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case last < s.first || first >= s.end():
	case first > s.first:
		s.offsets = s.offsets[:first-s.first+1]
	case last >= s.end()-1:
		s.offsets = nil
	default:
		s.offsets = s.offsets[last+1-s.first:]
		s.first = last + 1
	}
}

// Size returns the bytes of the entries after the index previous, up to the index last or the end of the log. complete is false,
// and bytes is 0, if the first of them has been deleted. It does not access the disk.
//
// The size of an entry is that of its payload. For an entry that Open found, it also includes some bytes of encoding.
func (st *Store) Size(previous, last uint64) (bytes int64, complete bool) {
	s := &st.sizes
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.offsets == nil {
		return 0, true
	}
	if previous+1 < s.first {
		return 0, false
	}

	last = min(last, s.end()-1)
	if last <= previous {
		return 0, true
	}
	return s.offsets[last+1-s.first] - s.offsets[previous+1-s.first], true
}

// HasEntry reports whether the log has the entry with the given index. It does not access the disk.
func (st *Store) HasEntry(index uint64) bool {
	s := &st.sizes
	s.mu.Lock()
	defer s.mu.Unlock()
	return index >= s.first && index < s.end()
}

// FirstWithin returns the lowest index from which the stored entries before the index end have at most the given bytes. The
// result is at most end. It does not access the disk.
func (st *Store) FirstWithin(end uint64, bytes int64) uint64 {
	s := &st.sizes
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.offsets == nil || end <= s.first {
		return end
	}

	limit := s.offsets[min(end, s.end())-s.first]
	position, _ := slices.BinarySearch(s.offsets, limit-bytes)
	return s.first + uint64(position)
}

// Trim deletes the entries before the index keep, and returns their number. Unlike DeleteRange, it ignores FirstNeededIndex.
// It accesses the disk only if there are such entries.
func (st *Store) Trim(keep uint64) (deleted uint64, err error) {
	st.sizes.mu.Lock()
	first := st.sizes.first
	keep = min(keep, st.sizes.end())
	st.sizes.mu.Unlock()
	if keep <= first {
		return 0, nil
	}

	if err := st.awaitWritable(); err != nil {
		return 0, err
	}

	// raft's own compaction may not have committed the deletion of earlier entries yet. A crash must not leave a gap.
	return keep - first, st.deleteEntries(1, keep-1)
}

// deleteEntries deletes the start or the end of the log.
func (st *Store) deleteEntries(first, last uint64) error {
	st.sizes.forget(first, last)
	return st.Fail("truncate raft log", st.LogStore.DeleteRange(first, last))
}

// readSizes records the sizes of a log in memory, which a test can keep across a restart. checkBolt reports those of a file.
func (st *Store) readSizes() error {
	first, err := st.FirstIndex()
	if err != nil || first == 0 {
		return err
	}

	var l raft.Log
	for index := first; st.ReadLog(index, &l) == nil; index++ {
		st.sizes.record(index, len(l.Data))
	}
	return nil
}
