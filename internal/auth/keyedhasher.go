package auth

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"hash"
	"sync"
)

// keyedHasher computes HMACs that serve as opaque identifiers for secrets. Without the key, an identifier reveals
// nothing about its input. It is safe for concurrent use.
type keyedHasher struct{ pool sync.Pool }

// macSum is an HMAC-SHA256 value (RFC 2104).
type macSum [sha256.Size]byte

type macState struct {
	hash hash.Hash
	buf  []byte
}

func newKeyedHasher(key []byte) *keyedHasher {
	return &keyedHasher{sync.Pool{New: func() any { return &macState{hmac.New(sha256.New, key), make([]byte, 0, 512)} }}}
}

// sum returns the HMAC of parts. Each part is length-prefixed, so different lists never encode to the same input. The
// buffer is zeroed afterwards so that no secret remains in it.
func (k *keyedHasher) sum(parts ...string) (sum macSum) {
	s := k.pool.Get().(*macState)
	for _, part := range parts {
		s.buf = binary.AppendUvarint(s.buf, uint64(len(part)))
		s.buf = append(s.buf, part...)
	}
	s.hash.Reset()
	s.hash.Write(s.buf)
	copy(sum[:], s.hash.Sum(s.buf[:0])) // reuses the input buffer, which is zeroed below
	clear(s.buf[:cap(s.buf)])
	s.buf = s.buf[:0]
	k.pool.Put(s)
	return sum
}
