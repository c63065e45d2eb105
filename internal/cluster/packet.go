package cluster

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"sync"
)

// A sealed packet consists of the sender's protocol version and salt, a counter and the AES-256-GCM ciphertext, with the
// version and salt as additional data. Each process derives its own key from a random salt and uses the counter as the
// nonce. A nonce is therefore never reused with a key, however many nodes send for however long. Random nonces under
// one shared key could not guarantee that.
const (
	saltSize        = 16
	counterSize     = 8
	packetHeaderLen = 1 + saltSize + counterSize
	packetOverhead  = packetHeaderLen + 16 // plus the GCM tag
)

// maxCachedCiphers is the number of sender keys that are cached.
const maxCachedCiphers = 256

var errPacketAuth = errors.New("packet failed authentication")

// packetSealer encrypts outgoing UDP packets, and decrypts incoming ones with the current or the old secret.
type packetSealer struct {
	keys     *Keys
	protocol uint8

	mu      sync.Mutex
	salt    [saltSize]byte
	counter uint64
	own     cipher.AEAD
	ciphers map[[saltSize]byte]cipher.AEAD // ciphers of authenticated senders, by salt
}

func newPacketSealer(keys *Keys, protocol uint8) *packetSealer {
	s := &packetSealer{keys: keys, protocol: protocol, ciphers: map[[saltSize]byte]cipher.AEAD{}}
	_, _ = rand.Read(s.salt[:])
	s.own = packetCipher(keys.current, s.salt)
	return s
}

func packetCipher(set *keySet, salt [saltSize]byte) cipher.AEAD {
	key, err := hkdf.Key(sha256.New, set.packet, salt[:], "cohort packet sender", 32)
	if err != nil {
		panic("cluster: derive key with HKDF: " + err.Error())
	}

	block, err := aes.NewCipher(key)
	if err != nil {
		panic("cluster: create AES cipher: " + err.Error())
	}

	aead, err := cipher.NewGCM(block)
	if err != nil {
		panic("cluster: create GCM cipher: " + err.Error())
	}
	return aead
}

// seal appends the sealed packet to dst.
func (s *packetSealer) seal(dst, content []byte) []byte {
	s.mu.Lock()
	s.counter++
	n := s.counter
	s.mu.Unlock()
	start := len(dst)
	dst = append(dst, s.protocol)
	dst = append(dst, s.salt[:]...)
	dst = binary.BigEndian.AppendUint64(dst, n)
	var nonce [12]byte
	binary.BigEndian.PutUint64(nonce[4:], n)
	return s.own.Seal(dst, nonce[:], content, dst[start:start+1+saltSize])
}

// open authenticates and decrypts a packet into a new buffer. Replays are not detected here: memberlist messages and
// announcements carry their own sequence numbers.
func (s *packetSealer) open(packet []byte) ([]byte, error) {
	if len(packet) < packetOverhead {
		return nil, errPacketAuth
	}

	salt := [saltSize]byte(packet[1:])
	var nonce [12]byte
	copy(nonce[4:], packet[1+saltSize:packetHeaderLen])
	s.mu.Lock()
	aead := s.ciphers[salt]
	s.mu.Unlock()
	if aead != nil {
		content, err := aead.Open(nil, nonce[:], packet[packetHeaderLen:], packet[:1+saltSize])
		if err != nil {
			return nil, errPacketAuth
		}
		return content, nil
	}

	for _, set := range s.keys.sets() {
		aead := packetCipher(set, salt)
		if content, err := aead.Open(nil, nonce[:], packet[packetHeaderLen:], packet[:1+saltSize]); err == nil {
			s.cacheCipher(salt, aead)
			return content, nil
		}
	}
	return nil, errPacketAuth
}

// cacheCipher caches a sender's cipher, evicting an arbitrary one if the cache is full.
func (s *packetSealer) cacheCipher(salt [saltSize]byte, aead cipher.AEAD) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.ciphers) >= maxCachedCiphers {
		for other := range s.ciphers {
			delete(s.ciphers, other)
			break
		}
	}
	s.ciphers[salt] = aead
}
