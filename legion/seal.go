package legion

import (
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"errors"

	//lint:ignore SA1019 Blowfish is the legion's cipher by name; each key seals gossip only, and a MAC guards it
	"golang.org/x/crypto/blowfish"
)

// A sealed announcement, version 2 (uWSGI's own is version 1), all numbers big endian:
//
//	version 2 | legion 8 | node 16 | boot 8 | sequence 6 | Blowfish-CTR ciphertext | HMAC-SHA256 16
//
// legion is a keyed hash of the name. Each boot of each node has its own keys, so the counter block, sequence (48 bits)
// then block number (16 bits), never repeats under one. The MAC covers all before it and is checked before anything else.
const (
	sealVersion     = 2
	headerSize      = 1 + 8 + 16 + 8 + 6
	macSize         = 16
	maxSequence     = 1<<48 - 1
	maxSealedSize   = 4096 // an announcement is far smaller; the block number would bear 512 KiB
	blowfishKeySize = 56
	macKeySize      = 32
	saltSecret      = "cohort legion 2"
	infoLegion      = "legion\x00"
	infoAnnounce    = "announcement\x00"
)

// openStatus says why a message was not taken.
type openStatus uint8

const (
	openOK             openStatus = iota
	openForeign                   // another legion's, or sealed with another secret
	openMalformed                 // too short, too long, or not understood
	openBadMAC                    // the MAC is wrong
	openOldIncarnation            // from a boot before the one known
	openDuplicate                 // this one or a later one of the same boot is known
)

// legionKeys is what one secret makes of one legion.
type legionKeys struct {
	prk []byte
	id  [8]byte
}

func newLegionKeys(secret, name string) legionKeys {
	prk, err := hkdf.Extract(sha256.New, []byte(secret), []byte(saltSecret))
	if err != nil {
		panic("legion: " + err.Error()) // only for a hash that FIPS mode forbids
	}
	k := legionKeys{prk: prk}
	h := hmac.New(sha256.New, prk)
	h.Write([]byte(infoLegion + name))
	copy(k.id[:], h.Sum(nil))
	return k
}

// incarnationKeys seals or opens what one boot of one node announces.
type incarnationKeys struct {
	secret, mac []byte
	block       cipher.Block // nil until the first use: Blowfish's key setup is slow and comes after the MAC
}

// derive takes the header's legion, node and boot, as they stand there.
func (k legionKeys) derive(sender []byte) *incarnationKeys {
	out, err := hkdf.Expand(sha256.New, k.prk, infoAnnounce+string(sender), blowfishKeySize+macKeySize)
	if err != nil {
		panic("legion: " + err.Error())
	}
	return &incarnationKeys{secret: out[:blowfishKeySize], mac: out[blowfishKeySize:]}
}

func (k *incarnationKeys) sum(b []byte) []byte {
	h := hmac.New(sha256.New, k.mac)
	h.Write(b)
	return h.Sum(nil)[:macSize]
}

func (k *incarnationKeys) crypt(b, sequence []byte) {
	if k.block == nil {
		block, err := blowfish.NewCipher(k.secret)
		if err != nil {
			panic("legion: " + err.Error()) // 56 bytes are always right
		}
		k.block = block
	}
	var counter [blowfish.BlockSize]byte
	copy(counter[:6], sequence)
	cipher.NewCTR(k.block, counter[:]).XORKeyStream(b, b)
}

// announcementSealer seals this boot's announcements.
type announcementSealer struct {
	header [headerSize]byte
	keys   *incarnationKeys
	seq    uint64
}

func newSealer(k legionKeys, node nodeUUID, incarnation uint64) *announcementSealer {
	s := &announcementSealer{}
	s.header[0] = sealVersion
	copy(s.header[1:], k.id[:])
	copy(s.header[9:], node[:])
	binary.BigEndian.PutUint64(s.header[25:], incarnation)
	s.keys = k.derive(s.header[1:33])
	return s
}

var errSequenceExhausted = errors.New("legion: sequence used up")

func (s *announcementSealer) seal(plaintext []byte) ([]byte, error) {
	if s.seq >= maxSequence {
		return nil, errSequenceExhausted // nine million years of announcements a second
	}
	s.seq++
	putUint48(s.header[33:], s.seq)
	b := make([]byte, 0, headerSize+len(plaintext)+macSize)
	b = append(append(b, s.header[:]...), plaintext...)
	s.keys.crypt(b[headerSize:], s.header[33:])
	return append(b, s.keys.sum(b)...), nil
}

func putUint48(b []byte, v uint64) {
	binary.BigEndian.PutUint16(b, uint16(v>>32))
	binary.BigEndian.PutUint32(b[2:], uint32(v))
}

func uint48(b []byte) uint64 {
	return uint64(binary.BigEndian.Uint16(b))<<32 | uint64(binary.BigEndian.Uint32(b[2:]))
}

// openedMessage is who sealed a message, and what was in it.
type openedMessage struct {
	node             nodeUUID
	incarnation, seq uint64
	plaintext        []byte
}

// announcementOpener opens everybody's announcements of one legion. It remembers each node's newest, so none is taken twice.
type announcementOpener struct {
	secrets []legionKeys // the one in use first
	peers   map[nodeUUID]*senderState
}

type senderState struct {
	incarnation, seq uint64
	legionID         [8]byte // the legion id, which tells the secret
	keys             *incarnationKeys
}

func newOpener(secrets ...legionKeys) *announcementOpener {
	return &announcementOpener{secrets: secrets, peers: map[nodeUUID]*senderState{}}
}

func (o *announcementOpener) keysFor(id [8]byte) (legionKeys, bool) {
	for _, k := range o.secrets {
		if k.id == id {
			return k, true
		}
	}
	return legionKeys{}, false
}

func (o *announcementOpener) open(msg []byte) (openedMessage, openStatus) {
	if len(msg) < headerSize+macSize || len(msg) > maxSealedSize || msg[0] != sealVersion {
		return openedMessage{}, openMalformed
	}
	id := [8]byte(msg[1:9])
	secret, ok := o.keysFor(id)
	if !ok {
		return openedMessage{}, openForeign
	}
	node, incarnation, seq := nodeUUID(msg[9:25]), binary.BigEndian.Uint64(msg[25:]), uint48(msg[33:])
	peer := o.peers[node]
	var keys *incarnationKeys
	if peer != nil && peer.incarnation == incarnation && peer.legionID == id {
		keys = peer.keys
	} else {
		keys = secret.derive(msg[1:33])
	}
	end := len(msg) - macSize
	if !hmac.Equal(keys.sum(msg[:end]), msg[end:]) {
		return openedMessage{}, openBadMAC
	}
	if peer != nil {
		// The upper half of a boot id is a counter in the node's data directory, the lower half is random.
		if incarnation != peer.incarnation && incarnation>>32 <= peer.incarnation>>32 {
			return openedMessage{}, openOldIncarnation
		}
		if incarnation == peer.incarnation && seq <= peer.seq {
			return openedMessage{}, openDuplicate
		}
	}
	o.peers[node] = &senderState{incarnation: incarnation, seq: seq, legionID: id, keys: keys}
	plaintext := append([]byte(nil), msg[headerSize:end]...)
	keys.crypt(plaintext, msg[33:39])
	return openedMessage{node: node, incarnation: incarnation, seq: seq, plaintext: plaintext}, openOK
}
