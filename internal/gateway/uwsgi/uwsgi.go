// Package uwsgi encodes and decodes the uwsgi protocol: a packet of variables, followed by the request body. Responses
// are plain HTTP. The package does not manage connections.
package uwsgi

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"iter"
)

// HeaderSize is the size of a packet header in bytes.
const HeaderSize = 4

// MaxVars is the max encoded size of the variables in one packet, in bytes.
const MaxVars = 1<<16 - 1

// Ping is the modifier1 of an empty packet that checks whether a server is alive. The reply is the same packet with
// modifier2 set to 1.
const Ping = 100

var (
	// ErrTooLong is returned when the variables do not fit into one packet.
	ErrTooLong = errors.New("uwsgi: variables exceed the packet limit of 65535 bytes")
	// ErrMalformed is returned for data that is not a valid list of variables.
	ErrMalformed = errors.New("uwsgi: malformed variables")
)

// Header is the fixed-size header of a packet. Modifier1 selects the request handler.
type Header struct {
	Modifier1, Modifier2 uint8
	Size                 int // size of the variables in bytes
}

// ParseHeader decodes a packet header.
func ParseHeader(b [HeaderSize]byte) Header {
	return Header{Modifier1: b[0], Size: int(binary.LittleEndian.Uint16(b[1:3])), Modifier2: b[3]}
}

// AppendPacket appends a packet with the given variables to dst. It returns ErrTooLong if they exceed MaxVars bytes. If
// a name occurs twice, receivers use the last value.
func AppendPacket(dst []byte, modifier1, modifier2 uint8, vars iter.Seq2[string, string]) ([]byte, error) {
	start := len(dst)
	dst = append(dst, modifier1, 0, 0, modifier2)
	for name, value := range vars {
		if len(dst)-start+4+len(name)+len(value) > HeaderSize+MaxVars {
			return dst[:start], ErrTooLong
		}
		dst = binary.LittleEndian.AppendUint16(dst, uint16(len(name)))
		dst = append(dst, name...)
		dst = binary.LittleEndian.AppendUint16(dst, uint16(len(value)))
		dst = append(dst, value...)
	}

	binary.LittleEndian.PutUint16(dst[start+1:], uint16(len(dst)-start-HeaderSize))
	return dst, nil
}

// ReadPacket reads one packet and calls add for each variable in order. add may retain its arguments.
func ReadPacket(r io.Reader, add func(name, value string)) (Header, error) {
	var header [HeaderSize]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return Header{}, fmt.Errorf("uwsgi: read packet header: %w", err)
	}
	h := ParseHeader(header)
	vars := make([]byte, h.Size)
	if _, err := io.ReadFull(r, vars); err != nil {
		return h, fmt.Errorf("uwsgi: read packet variables: %w", err)
	}
	return h, ParseVars(vars, add)
}

// ParseVars decodes the variables of a packet and calls add for each.
func ParseVars(b []byte, add func(name, value string)) error {
	for len(b) > 0 {
		name, rest, ok := cutString(b)
		if !ok {
			return ErrMalformed
		}
		value, rest, ok := cutString(rest)
		if !ok {
			return ErrMalformed
		}
		add(string(name), string(value))
		b = rest
	}
	return nil
}

// cutString splits off a string that is prefixed by its 16-bit little-endian length.
func cutString(b []byte) (text, rest []byte, ok bool) {
	if len(b) < 2 {
		return nil, nil, false
	}
	n := int(binary.LittleEndian.Uint16(b))
	if len(b) < 2+n {
		return nil, nil, false
	}
	return b[2 : 2+n], b[2+n:], true
}
