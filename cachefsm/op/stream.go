package op

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// ErrCorrupt is returned when a snapshot is truncated or malformed.
var ErrCorrupt = errors.New("snapshot is truncated or corrupt")

// Stream decodes the same encoding as Reader from an io.Reader, for snapshots that are too large to hold in memory. It
// reads ahead, so all decoders of one source must share one Stream. After an error, its methods return zero values.
type Stream struct {
	r        io.Reader
	buf      []byte
	pos, end int
	err      error
}

// NewStream returns a Stream that reads from r.
func NewStream(r io.Reader) *Stream { return &Stream{r: r, buf: make([]byte, 256<<10)} }

// Err returns the first error that occurred, if any.
func (s *Stream) Err() error { return s.err }

// Fail stops the stream with err, unless it has already failed with another error.
func (s *Stream) Fail(err error) {
	if s.err == nil {
		s.err = err
	}
	s.pos = 0
	s.end = 0
}

// fill buffers at least n bytes, or fewer at the end of the input, and returns the number buffered. n must not exceed
// the buffer size.
func (s *Stream) fill(n int) int {
	if s.end-s.pos >= n || s.err != nil {
		return s.end - s.pos
	}

	s.end = copy(s.buf, s.buf[s.pos:s.end])
	s.pos = 0
	for s.end < n {
		got, err := s.r.Read(s.buf[s.end:])
		s.end += got
		if err != nil {
			if !errors.Is(err, io.EOF) {
				s.Fail(fmt.Errorf("read snapshot: %w", err))
			}
			break
		}
	}
	return s.end - s.pos
}

// More reports whether any input remains.
func (s *Stream) More() bool { return s.fill(1) > 0 }

// Read implements io.Reader for the remaining raw bytes.
func (s *Stream) Read(p []byte) (int, error) {
	if s.fill(1) < 1 {
		if s.err != nil {
			return 0, s.err
		}
		return 0, io.EOF
	}
	n := copy(p, s.buf[s.pos:s.end])
	s.pos += n
	return n, nil
}

// Byte reads one byte.
func (s *Stream) Byte() byte {
	if s.fill(1) < 1 {
		s.Fail(ErrCorrupt)
		return 0
	}
	s.pos++
	return s.buf[s.pos-1]
}

// Uvarint reads an unsigned varint.
func (s *Stream) Uvarint() uint64 {
	s.fill(binary.MaxVarintLen64)
	v, n := binary.Uvarint(s.buf[s.pos:s.end])
	if n <= 0 {
		s.Fail(ErrCorrupt)
		return 0
	}
	s.pos += n
	return v
}

// Varint reads a signed, zigzag-encoded varint.
func (s *Stream) Varint() int64 {
	u := s.Uvarint()
	return int64(u>>1) ^ -int64(u&1)
}

// Count reads an unsigned varint and fails with ErrCorrupt if it exceeds limit.
func (s *Stream) Count(limit int) int {
	n := s.Uvarint()
	if n > uint64(limit) {
		s.Fail(ErrCorrupt)
		return 0
	}
	return int(n)
}

// Bytes reads a length-prefixed byte string of at most limit bytes. The result is valid until the next read.
func (s *Stream) Bytes(limit int) []byte {
	n := s.Count(limit)
	if s.err != nil {
		return nil
	}

	if n <= len(s.buf) {
		if s.fill(n) < n {
			s.Fail(ErrCorrupt)
			return nil
		}
		s.pos += n
		return s.buf[s.pos-n : s.pos]
	}

	var b []byte // grows as data arrives, because the declared length is untrusted
	for len(b) < n {
		got := min(s.fill(min(n-len(b), len(s.buf))), n-len(b))
		if got <= 0 {
			s.Fail(ErrCorrupt)
			return nil
		}
		b = append(b, s.buf[s.pos:s.pos+got]...)
		s.pos += got
	}
	return b
}

// Copy is like Bytes but returns a copy that the caller may keep.
func (s *Stream) Copy(limit int) []byte { return append([]byte(nil), s.Bytes(limit)...) }

// String is like Bytes but returns a string.
func (s *Stream) String(limit int) string { return string(s.Bytes(limit)) }
