package uwsgilegion

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"

	//lint:ignore SA1019 uWSGI's documented cipher is bf-cbc
	"golang.org/x/crypto/blowfish"
)

const (
	headerSize     = 4   // the modifier, the size of the cleartext (16 bits, little endian) and a zero
	legionModifier = 109 // the first byte of every datagram
)

var (
	errNotLegion = errors.New("not a legion packet")
	errDecrypt   = errors.New("cannot decrypt the packet; check the cipher, secret and IV")
)

// Cipher encrypts and decrypts datagrams as uWSGI does: CBC with a fixed IV, without key derivation or authentication.
// It is safe for concurrent use.
type Cipher struct {
	block cipher.Block
	iv    []byte
}

// NewCipher returns the cipher with the given OpenSSL name. The secret is cut to the key size or padded with NUL bytes.
// The IV may be empty; it is cut to the block size or padded with the digit 0.
//
// Only CBC is accepted. uWSGI relies on OpenSSL to restore the IV before each packet, which it does not do in counter mode.
func NewCipher(name, secret, iv string) (*Cipher, error) {
	var block cipher.Block
	var err error
	switch strings.ToLower(name) {
	case "bf-cbc", "bf", "blowfish":
		block, err = blowfish.NewCipher(resize(secret, 16, 0))
	case "aes-128-cbc", "aes128":
		block, err = aes.NewCipher(resize(secret, 16, 0))
	case "aes-192-cbc", "aes192":
		block, err = aes.NewCipher(resize(secret, 24, 0))
	case "aes-256-cbc", "aes256":
		block, err = aes.NewCipher(resize(secret, 32, 0))
	default:
		err = errors.New("not supported with uWSGI's protocol; use bf-cbc, aes-128-cbc, aes-192-cbc or aes-256-cbc on all members")
	}
	if err != nil {
		return nil, fmt.Errorf("cipher %q: %w", name, err)
	}
	return &Cipher{block: block, iv: resize(iv, block.BlockSize(), '0')}, nil
}

func resize(s string, size int, padding byte) []byte {
	b := bytes.Repeat([]byte{padding}, size)
	copy(b, s)
	return b
}

// Encode returns the datagram for p.
func (c *Cipher) Encode(p Packet) []byte { return c.encrypt(p.marshal()) }

// Decode decrypts and parses a datagram. The result does not refer to the datagram's memory.
func (c *Cipher) Decode(datagram []byte) (Packet, error) {
	cleartext, err := c.decrypt(datagram)
	if err != nil {
		return Packet{}, err
	}
	return parsePacket(cleartext)
}

// padding returns the PKCS #7 padding for a cleartext of the given size.
func (c *Cipher) padding(size int) []byte {
	n := c.block.BlockSize() - size%c.block.BlockSize()
	return bytes.Repeat([]byte{byte(n)}, n)
}

func (c *Cipher) encrypt(cleartext []byte) []byte {
	out := binary.LittleEndian.AppendUint16([]byte{legionModifier}, uint16(len(cleartext)))
	out = append(out, 0)
	out = append(out, cleartext...)
	out = append(out, c.padding(len(cleartext))...)
	cipher.NewCBCEncrypter(c.block, c.iv).CryptBlocks(out[headerSize:], out[headerSize:])
	return out
}

func (c *Cipher) decrypt(datagram []byte) ([]byte, error) {
	if len(datagram) < headerSize || datagram[0] != legionModifier {
		return nil, errNotLegion
	}

	size := int(binary.LittleEndian.Uint16(datagram[1:]))
	padding := c.padding(size)
	if len(datagram) != headerSize+size+len(padding) {
		return nil, errDecrypt
	}

	out := make([]byte, size+len(padding))
	cipher.NewCBCDecrypter(c.block, c.iv).CryptBlocks(out, datagram[headerSize:])
	if !bytes.Equal(out[size:], padding) {
		return nil, errDecrypt
	}
	return out[:size], nil
}
