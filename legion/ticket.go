package legion

import (
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
)

// ReleaseTicket authorizes a guardian to release the lease of one epoch after its node's main process has died (R23).
// It authorizes nothing else.
type ReleaseTicket struct {
	Legion, Node       string
	Incarnation, Epoch uint64
	Random             [32]byte
}

// Wire format of a sealed ticket. Sizes are in bytes and integers are big-endian:
//
//	version 1 | legion length 1, legion | node length 1, node | incarnation 8 | epoch 8 | random 32 | HMAC-SHA256 32
const (
	ticketVersion = 1
	ticketMACSize = sha256.Size
	maxTicketSize = 1 + 2*256 + 8 + 8 + 32 + ticketMACSize
	infoTicket    = "cohort release ticket\x00"
)

var (
	errInvalidTicket = errors.New("legion: invalid release ticket")
	errNameTooLong   = errors.New("legion: name too long for a release ticket")
)

// NewTicket returns a release ticket with a fresh random nonce.
func NewTicket(legion, node string, incarnation, epoch uint64) ReleaseTicket {
	t := ReleaseTicket{Legion: legion, Node: node, Incarnation: incarnation, Epoch: epoch}
	rand.Read(t.Random[:]) // never fails
	return t
}

// Seal encodes the ticket and appends a MAC. key is derived from the cluster secret. Seal fails if the legion name or
// the node ID is longer than 255 bytes.
func (t ReleaseTicket) Seal(key []byte) ([]byte, error) {
	if len(t.Legion) > 255 || len(t.Node) > 255 {
		return nil, errNameTooLong
	}
	b := []byte{ticketVersion, byte(len(t.Legion))}
	b = append(b, t.Legion...)
	b = append(b, byte(len(t.Node)))
	b = append(b, t.Node...)
	b = binary.BigEndian.AppendUint64(b, t.Incarnation)
	b = binary.BigEndian.AppendUint64(b, t.Epoch)
	b = append(b, t.Random[:]...)
	return append(b, t.mac(key, b)...), nil
}

// mac returns the HMAC of b under a key derived for the ticket's node and incarnation.
func (t ReleaseTicket) mac(key, b []byte) []byte {
	info := binary.BigEndian.AppendUint64([]byte(infoTicket+t.Node), t.Incarnation)
	k, err := hkdf.Key(sha256.New, key, nil, string(info), sha256.Size)
	if err != nil {
		panic("legion: " + err.Error())
	}
	h := hmac.New(sha256.New, k)
	h.Write(b)
	return h.Sum(nil)
}

// OpenTicket decodes a sealed ticket. It returns an error if the ticket is malformed or none of the keys authenticates
// it.
func OpenTicket(sealed []byte, keys ...[]byte) (ReleaseTicket, error) {
	if len(sealed) < ticketMACSize || len(sealed) > maxTicketSize {
		return ReleaseTicket{}, errInvalidTicket
	}

	body := sealed[:len(sealed)-ticketMACSize]
	mac := sealed[len(sealed)-ticketMACSize:]
	t, ok := parseTicket(body)
	if !ok {
		return ReleaseTicket{}, errInvalidTicket
	}

	for _, key := range keys {
		if hmac.Equal(t.mac(key, body), mac) {
			return t, nil
		}
	}
	return ReleaseTicket{}, errInvalidTicket
}

func parseTicket(b []byte) (t ReleaseTicket, ok bool) {
	text := func() string {
		if len(b) == 0 || len(b) < 1+int(b[0]) {
			b = nil
			return ""
		}
		end := 1 + int(b[0])
		s := string(b[1:end])
		b = b[end:]
		return s
	}
	if len(b) == 0 || b[0] != ticketVersion {
		return t, false
	}

	b = b[1:]
	t.Legion = text()
	t.Node = text()
	if len(b) != 8+8+len(t.Random) {
		return t, false
	}

	t.Incarnation = binary.BigEndian.Uint64(b)
	t.Epoch = binary.BigEndian.Uint64(b[8:])
	copy(t.Random[:], b[16:])
	return t, true
}
