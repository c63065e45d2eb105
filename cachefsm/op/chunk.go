package op

import (
	"math"
	"time"
)

// Chunk is a batch of Count operations from one client, with consecutive sequence numbers starting at First. A retry
// carries the same numbers, which lets the state machine detect duplicates.
type Chunk struct {
	Client []byte // the client's node and incarnation; aliases the input
	First  uint64
	Oldest uint64 // the lowest sequence number whose result the client still awaits; at most First
	Count  int
	ops    Reader
}

// AppendChunkHeader appends the header of a chunk of count operations. The caller then appends each operation with
// AppendBytes.
func AppendChunkHeader(b []byte, client string, first, oldest uint64, count int) []byte {
	b = append(b, Version)
	b = AppendBytes(b, client)
	b = AppendUvarint(b, first)
	b = AppendUvarint(b, first-oldest)
	return AppendUvarint(b, uint64(count))
}

// ParseChunk decodes the header of a chunk and leaves its operations undecoded. ok is false if the header is malformed
// or the chunk is too long.
func ParseChunk(b []byte) (c Chunk, ok bool) {
	c.ops = NewReader(b)
	if c.ops.Byte() != Version {
		return Chunk{}, false
	}

	c.Client = c.ops.Bytes()
	c.First = c.ops.Uvarint()
	behind := c.ops.Uvarint()
	count := c.ops.Uvarint()
	// Each operation takes at least one byte. Checking count against the length bounds what callers allocate.
	if !c.ops.OK() || count > uint64(c.ops.Len()) || len(b) > MaxChunk || c.First > math.MaxUint64-count {
		return Chunk{}, false
	}
	if behind > c.First {
		return Chunk{}, false
	}

	c.Oldest = c.First - behind
	c.Count = int(count)
	return c, true
}

// Next returns the next operation, which aliases the chunk's bytes. It returns false at the end or on malformed input.
func (c *Chunk) Next() ([]byte, bool) {
	if c.ops.Len() == 0 {
		return nil, false
	}
	o := c.ops.Bytes()
	return o, c.ops.OK()
}

// Entry is one raft log entry: a batch of chunks with the leader's timestamp.
type Entry struct {
	Level     uint8 // format level
	Timestamp time.Duration
	chunks    Reader
}

// AppendEntryHeader appends the header of a log entry. The caller then appends each chunk with AppendBytes.
func AppendEntryHeader(b []byte, stamp time.Duration) []byte {
	b = append(b, FormatLevel)
	return AppendUvarint(b, uint64(stamp))
}

// ParseEntry decodes the header of a log entry. ok is false if it is malformed, or if CheckEntryLevel rejects it.
func ParseEntry(b []byte) (e Entry, ok bool) {
	e.chunks = NewReader(b)
	e.Level = e.chunks.Byte()
	stamp := e.chunks.Uvarint()
	if e.Level == 0 || e.Level > FormatLevel || !e.chunks.OK() || stamp > math.MaxInt64 {
		return Entry{}, false
	}
	e.Timestamp = time.Duration(stamp)
	return e, true
}

// Next returns the next chunk, which aliases the entry's bytes. It returns false at the end or on malformed input.
func (e *Entry) Next() ([]byte, bool) {
	if e.chunks.Len() == 0 {
		return nil, false
	}
	c := e.chunks.Bytes()
	return c, e.chunks.OK()
}
