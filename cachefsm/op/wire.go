package op

import "encoding/binary"

// Reader decodes values from a byte slice. After the first error it returns only zero values, so a decoder needs to
// check for failure only once, at the end. Returned slices alias the input.
type Reader struct {
	b      []byte
	pos    int
	failed bool
}

// NewReader returns a Reader positioned at the start of b.
func NewReader(b []byte) Reader { return Reader{b: b} }

func (r *Reader) fail() {
	r.failed = true
	r.pos = len(r.b)
}

// Byte reads one byte.
func (r *Reader) Byte() byte {
	if r.pos >= len(r.b) {
		r.failed = true
		return 0
	}
	r.pos++
	return r.b[r.pos-1]
}

// Uvarint reads an unsigned varint.
func (r *Reader) Uvarint() uint64 {
	if r.pos < len(r.b) && r.b[r.pos] < 0x80 {
		r.pos++
		return uint64(r.b[r.pos-1])
	}
	return r.longUvarint()
}

func (r *Reader) longUvarint() uint64 {
	var v uint64
	for i, c := range r.b[r.pos:] {
		if c < 0x80 {
			if i >= binary.MaxVarintLen64 || (i == binary.MaxVarintLen64-1 && c > 1) {
				break // overflows 64 bits
			}
			r.pos += i + 1
			return v | uint64(c)<<(7*i)
		}
		v |= uint64(c&0x7f) << (7 * i)
	}

	r.fail()
	return 0
}

// Varint reads a signed, zigzag-encoded varint.
func (r *Reader) Varint() int64 {
	u := r.Uvarint()
	return int64(u>>1) ^ -int64(u&1)
}

// Bytes reads a length-prefixed byte string.
func (r *Reader) Bytes() []byte {
	if at := r.pos; at < len(r.b) {
		// Fast path for one-byte lengths, which are by far the most common. This is the hottest code in decoding.
		if n := int(r.b[at]); n < 0x80 && n < len(r.b)-at {
			r.pos = at + 1 + n
			return r.b[at+1 : r.pos : r.pos]
		}
	}
	return r.longBytes()
}

func (r *Reader) longBytes() []byte {
	n := r.Uvarint()
	if n > uint64(len(r.b)-r.pos) {
		r.fail()
		return nil
	}
	from := r.pos
	r.pos += int(n)
	return r.b[from:r.pos:r.pos]
}

// Len returns the number of unread bytes.
func (r *Reader) Len() int { return len(r.b) - r.pos }

// OK reports whether all reads so far have succeeded.
func (r *Reader) OK() bool { return !r.failed }

// Done reports whether all reads have succeeded and no input remains.
func (r *Reader) Done() bool { return !r.failed && r.pos == len(r.b) }

// AppendUvarint appends v to b as an unsigned varint.
func AppendUvarint(b []byte, v uint64) []byte {
	if v < 0x80 {
		return append(b, byte(v))
	}
	return binary.AppendUvarint(b, v)
}

// AppendVarint appends v to b as a signed, zigzag-encoded varint.
func AppendVarint(b []byte, v int64) []byte {
	return AppendUvarint(b, uint64(v)<<1^uint64(v>>63))
}

// AppendBytes appends s to b with a varint length prefix.
func AppendBytes[T string | []byte](b []byte, s T) []byte {
	b = AppendUvarint(b, uint64(len(s)))
	return append(b, s...)
}
