package op

import (
	"slices"
	"time"
)

// Flags in the byte that follows the code of an encoded result.
const (
	hasNum = 1 << iota
	hasBytes
	hasLeft
	isNumber
)

// AppendResult appends the encoding of r to b.
func AppendResult(b []byte, r Result) []byte {
	var flags byte
	if r.Num != 0 {
		flags |= hasNum
	}

	if len(r.Bytes) > 0 {
		flags |= hasBytes
	}
	if r.TTL != 0 {
		flags |= hasLeft
	}
	if r.IsNum {
		flags |= isNumber
	}

	b = append(b, byte(r.Code))
	b = append(b, flags)
	if flags&hasNum != 0 {
		b = AppendVarint(b, r.Num)
	}

	if flags&hasBytes != 0 {
		b = AppendBytes(b, r.Bytes)
	}
	if flags&hasLeft != 0 {
		b = AppendVarint(b, int64(r.TTL))
	}
	return b
}

// Result decodes one result. Its Bytes are copied, so that a small result does not keep a large frame in memory.
func (r *Reader) Result() (res Result) {
	res.Code = Code(r.Byte())
	flags := r.Byte()
	if flags >= isNumber<<1 {
		r.failed = true // unknown flag from a later version; the remaining fields cannot be located
	}

	res.IsNum = flags&isNumber != 0
	if flags&hasNum != 0 {
		res.Num = r.Varint()
	}

	if flags&hasBytes != 0 {
		res.Bytes = slices.Clone(r.Bytes())
	}
	if flags&hasLeft != 0 {
		res.TTL = time.Duration(r.Varint())
	}
	return res
}

// AppendResults encodes results until about limit bytes are reached, and returns how many it encoded. It always encodes
// the first one.
func AppendResults(b []byte, rs []Result, limit int) ([]byte, int) {
	start, n := len(b), 0
	b = append(b, Version)
	for _, r := range rs {
		if n > 0 && len(b)-start+len(r.Bytes) > limit {
			break
		}
		b = AppendResult(b, r)
		n++
	}
	return b, n
}

// ParseResults decodes the results in b and appends them to rs. It returns false if b is malformed or holds more than
// limit results.
func ParseResults(rs []Result, b []byte, limit int) ([]Result, bool) {
	r := NewReader(b)
	if r.Byte() != Version {
		return rs, false
	}
	for r.Len() > 0 {
		if limit--; limit < 0 {
			return rs, false
		}
		rs = append(rs, r.Result())
	}
	return rs, r.OK()
}
