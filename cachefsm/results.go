package cachefsm

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/cohortd/cohort/cachefsm/op"
)

// resultList holds the cached results of one session, ascending by sequence number. Every stopped process leaves one behind,
// so the results are stored in their compact snapshot encoding. They therefore refer to no buffer of a state machine or the log.
type resultList struct {
	records []byte   // for each result, its sequence number and its length-prefixed encoding
	offsets []uint32 // the start of each record
	shared  bool     // a snapshot refers to records, so it must be copied before a write
}

// find returns the position that the result of op seq has, or would have.
func (l *resultList) find(seq uint64) (i int, found bool) {
	if n := len(l.offsets); n == 0 || l.seqAt(l.offsets[n-1]) < seq {
		return n, false
	}
	return slices.BinarySearchFunc(l.offsets, seq, func(offset uint32, seq uint64) int { return cmp.Compare(l.seqAt(offset), seq) })
}

func (l *resultList) seqAt(offset uint32) uint64 {
	seq, _ := binary.Uvarint(l.records[offset:])
	return seq
}

// offset returns the start of the record at position i, which may be the position after the last one.
func (l *resultList) offset(i int) int {
	if i == len(l.offsets) {
		return len(l.records)
	}
	return int(l.offsets[i])
}

// result returns a copy of the result at position i.
func (l *resultList) result(i int) op.Result {
	record := op.NewReader(l.records[l.offsets[i]:])
	record.Uvarint()
	encoded := op.NewReader(record.Bytes())
	return encoded.Result()
}

// cacheResult adds the result of an op that has none yet.
func (l *resultList) cacheResult(seq uint64, r op.Result) {
	if len(r.Bytes) > maxCachedResultSize {
		r = op.Result{Code: op.Stale} // too large to cache: a retry is not applied again, but gets no result
	}

	var resultBuf, recordBuf [128]byte
	record := op.AppendUvarint(recordBuf[:0], seq)
	record = op.AppendBytes(record, op.AppendResult(resultBuf[:0], r))

	i, _ := l.find(seq)
	start := l.offset(i)
	l.unshare()
	l.records = slices.Insert(l.records, start, record...)
	l.offsets = slices.Insert(l.offsets, i, uint32(start))
	for later := i + 1; later < len(l.offsets); later++ {
		l.offsets[later] += uint32(len(record))
	}
}

// dropBelow removes the results of the ops before seq.
func (l *resultList) dropBelow(seq uint64) {
	count, _ := l.find(seq)
	if count == 0 {
		return
	}

	size := l.offset(count)
	l.unshare()
	l.records = slices.Delete(l.records, 0, size)
	l.offsets = slices.Delete(l.offsets, 0, count)
	for i := range l.offsets {
		l.offsets[i] -= uint32(size)
	}
}

func (l *resultList) unshare() {
	if l.shared {
		l.records = slices.Clone(l.records)
		l.shared = false
	}
}

// trim releases unused capacity. It tolerates some, so that batches of similar sizes reuse the arrays.
func (l *resultList) trim() {
	const spareBytes = 4 << 10

	used := len(l.records) + 4*len(l.offsets)
	if l.allocatedBytes() > used+used/4+spareBytes {
		l.records = append([]byte(nil), l.records...)
		l.offsets = append([]uint32(nil), l.offsets...)
		l.shared = false
	}
}

func (l *resultList) allocatedBytes() int { return cap(l.records) + 4*cap(l.offsets) }
