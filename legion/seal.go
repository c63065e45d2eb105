package legion

import (
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"errors"

	//lint:ignore SA1019 Blowfish is the legion's specified cipher; its keys encrypt only gossip, and a MAC authenticates it
	"golang.org/x/crypto/blowfish"
)

// Wire format of a sealed announcement. Sizes are in bytes and integers are
// big-endian:
//
//	version 1 | legion 8 | node 16 | incarnation 8 | sequence 6 | Blowfish-CTR ciphertext | HMAC-SHA256 16
//
// The legion field is a keyed hash of the legion's name. Each incarnation of each node has its own keys, so the counter
// block (48-bit sequence number, 16-bit block number) never repeats under one key. The MAC covers all preceding bytes
// and is verified before the replay check and decryption.
const (
	sealVersion     = 1
	headerSize      = 1 + 8 + 16 + 8 + 6
	macSize         = 16
	maxSequence     = 1<<48 - 1
	maxSealedSize   = 4096 // far above any real announcement; the block number allows 512 KiB
	blowfishKeySize = 56
	macKeySize      = 32
	saltSecret      = "cohort legion 1"
	infoLegion      = "legion\x00"
	infoAnnounce    = "announcement\x00"
)

// openStatus is the result of authenticating and decrypting an announcement: openOK or the reason for rejection.
type openStatus uint8

const (
	openOK             openStatus = iota
	openForeign                   // for another legion, or sealed with an unknown secret
	openMalformed                 // too short, too long, or an unknown version
	openBadMAC                    // authentication failed
	openOldIncarnation            // from an incarnation older than the sender's latest
	openDuplicate                 // sequence number not above the latest of this incarnation
)

// legionKeys holds the HKDF pseudorandom key derived from one legion secret, and the legion ID derived from that key
// and the legion's name.
type legionKeys struct {
	prk []byte
	id  [8]byte
}

func newLegionKeys(secret, name string) legionKeys {
	prk, err := hkdf.Extract(sha256.New, []byte(secret), []byte(saltSecret))
	if err != nil {
		panic("legion: " + err.Error()) // fails only if FIPS mode forbids the hash
	}
	k := legionKeys{prk: prk}
	h := hmac.New(sha256.New, prk)
	h.Write([]byte(infoLegion + name))
	copy(k.id[:], h.Sum(nil))
	return k
}

// incarnationKeys holds the encryption and MAC keys for the announcements of one incarnation of one node.
type incarnationKeys struct {
	secret, mac []byte
	block       cipher.Block // created on first use: Blowfish key setup is slow, so it follows the MAC check
}

// derive returns the keys of a sender, which is identified by the legion, node and incarnation bytes of the header.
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
			panic("legion: " + err.Error()) // unreachable: 56 bytes is a valid key size
		}
		k.block = block
	}
	var counter [blowfish.BlockSize]byte
	copy(counter[:6], sequence)
	cipher.NewCTR(k.block, counter[:]).XORKeyStream(b, b)
}

// announcementSealer encrypts and authenticates the announcements of this incarnation.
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

var errSequenceExhausted = errors.New("legion: announcement sequence numbers exhausted")

func (s *announcementSealer) seal(plaintext []byte) ([]byte, error) {
	if s.seq >= maxSequence {
		return nil, errSequenceExhausted // takes nine million years at one announcement per second
	}
	s.seq++
	putUint48(s.header[33:], s.seq)
	b := make([]byte, 0, headerSize+len(plaintext)+macSize)
	b = append(b, s.header[:]...)
	b = append(b, plaintext...)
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

// openedMessage is an authenticated and decrypted announcement with the identity of its sender.
type openedMessage struct {
	node             nodeUUID
	incarnation, seq uint64
	plaintext        []byte
}

// announcementOpener authenticates and decrypts the announcements of one legion. It records each sender's latest
// incarnation and sequence number to reject replays.
type announcementOpener struct {
	secrets []legionKeys // the current secret first
	peers   map[nodeUUID]*senderState
}

// senderState holds the replay protection state and the cached keys for one sender of announcements.
type senderState struct {
	incarnation, seq uint64
	legionID         [8]byte // identifies the secret that keys was derived from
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

	node := nodeUUID(msg[9:25])
	incarnation := binary.BigEndian.Uint64(msg[25:])
	seq := uint48(msg[33:])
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
		// The upper 32 bits of an incarnation are a start counter stored in the node's data directory. The lower 32
		// bits are random.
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
