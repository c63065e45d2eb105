package auth

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"hash"
	"sync"
)

// keyed makes names of secrets: whoever sees one learns nothing of what it is made of, for want of the key.
type keyed struct{ pool sync.Pool }

// mac is HMAC-SHA256 (RFC 2104).
type mac [sha256.Size]byte

type macState struct {
	hash hash.Hash
	text []byte
}

func newKeyed(key []byte) *keyed {
	return &keyed{sync.Pool{New: func() any { return &macState{hmac.New(sha256.New, key), make([]byte, 0, 512)} }}}
}

// sum tells any two lists of parts apart. Nothing of them stays behind.
func (k *keyed) sum(parts ...string) (sum mac) {
	s := k.pool.Get().(*macState)
	for _, part := range parts {
		s.text = binary.AppendUvarint(s.text, uint64(len(part)))
		s.text = append(s.text, part...)
	}
	s.hash.Reset()
	s.hash.Write(s.text)
	copy(sum[:], s.hash.Sum(s.text[:0])) // over the parts: the rest of them is cleared below
	clear(s.text[:cap(s.text)])
	s.text = s.text[:0]
	k.pool.Put(s)
	return sum
}
