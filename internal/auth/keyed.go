package auth

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"hash"
	"sync"
)

// keyedHasher makes names of secrets: whoever sees one learns nothing of what it is made of, for want of the key.
type keyedHasher struct{ pool sync.Pool }

// macSum is HMAC-SHA256 (RFC 2104).
type macSum [sha256.Size]byte

type macState struct {
	hash hash.Hash
	buf  []byte
}

func newKeyedHasher(key []byte) *keyedHasher {
	return &keyedHasher{sync.Pool{New: func() any { return &macState{hmac.New(sha256.New, key), make([]byte, 0, 512)} }}}
}

// sum tells any two lists of parts apart. Nothing of them stays behind.
func (k *keyedHasher) sum(parts ...string) (sum macSum) {
	s := k.pool.Get().(*macState)
	for _, part := range parts {
		s.buf = binary.AppendUvarint(s.buf, uint64(len(part)))
		s.buf = append(s.buf, part...)
	}
	s.hash.Reset()
	s.hash.Write(s.buf)
	copy(sum[:], s.hash.Sum(s.buf[:0])) // over the parts: the rest of them is cleared below
	clear(s.buf[:cap(s.buf)])
	s.buf = s.buf[:0]
	k.pool.Put(s)
	return sum
}
