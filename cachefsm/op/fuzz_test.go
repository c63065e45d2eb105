package op

import (
	"bytes"
	"math"
	"testing"
	"testing/iotest"
)

// Stream and Reader decode the same values from the same bytes, however the input is split into reads.
func FuzzStream(f *testing.F) {
	b := AppendBytes(AppendVarint(AppendUvarint([]byte{3}, 1<<40), -5), "key")
	f.Add(b, []byte("buvs"))
	f.Add([]byte{0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 2}, []byte("u"))
	f.Add(AppendUvarint(nil, math.MaxUint64), []byte("sb"))

	f.Fuzz(func(t *testing.T, b, calls []byte) {
		const limit = 1 << 20
		r := NewReader(b)
		whole, slow := NewStream(bytes.NewReader(b)), NewStream(iotest.OneByteReader(bytes.NewReader(b)))
		for i, call := range calls {
			var want any
			read := func(s *Stream) any { return s.Byte() }
			switch call {
			case 'u':
				want, read = r.Uvarint(), func(s *Stream) any { return s.Uvarint() }
			case 'v':
				want, read = r.Varint(), func(s *Stream) any { return s.Varint() }
			case 's':
				want, read = string(r.Bytes()), func(s *Stream) any { return s.String(limit) }
			default:
				want = r.Byte()
			}

			for _, s := range []*Stream{whole, slow} {
				got := read(s)
				if (s.Err() == nil) != r.OK() {
					t.Fatalf("call %d of %q on %x: Stream.Err = %v, Reader.OK = %v", i, calls, b, s.Err(), r.OK())
				}
				if r.OK() && got != want {
					t.Fatalf("call %d of %q on %x: the stream reads %v, the reader %v", i, calls, b, got, want)
				}
			}

			if !r.OK() {
				return
			}
		}
	})
}

func FuzzResult(f *testing.F) {
	f.Add(AppendResult(nil, Result{IsNum: true, Num: math.MinInt64, Bytes: []byte("-1"), TTL: 9}))
	f.Add([]byte{0, hasBytes, 0})
	f.Fuzz(func(t *testing.T, b []byte) {
		r := NewReader(b)
		one := r.Result()
		if !r.OK() {
			return
		}

		r = NewReader(AppendResult(nil, one))
		two := r.Result()
		if !r.Done() || one.Code != two.Code || one.IsNum != two.IsNum || one.Num != two.Num || one.TTL != two.TTL || !bytes.Equal(one.Bytes, two.Bytes) {
			t.Errorf("%x decodes as %+v, and after re-encoding as %+v", b, one, two)
		}
	})
}
