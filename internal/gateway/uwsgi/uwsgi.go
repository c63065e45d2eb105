// Package uwsgi is the wire format of uWSGI's own protocol: a packet of variables, then the request's body. The
// answer is plain HTTP. It knows nothing of connections.
package uwsgi

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"iter"
)

// HeaderSize is the length of the header that a packet begins with.
const HeaderSize = 4

// MaxVars is the most bytes that the variables of one packet can take.
const MaxVars = 1<<16 - 1

// Ping is the modifier1 of an empty packet that asks whether somebody is there. The answer is the same with a modifier2
// of 1.
const Ping = 100

var (
	// ErrTooLong says that the variables do not fit into a packet.
	ErrTooLong = errors.New("uwsgi: the variables are longer than 65535 bytes")
	// ErrMalformed says that the bytes are no variables.
	ErrMalformed = errors.New("uwsgi: malformed variables")
)

// Header is what a packet begins with. Modifier1 chooses the handler.
type Header struct {
	Modifier1, Modifier2 uint8
	Size                 int // of the variables, in bytes
}

// ParseHeader reads the first HeaderSize bytes of a packet.
func ParseHeader(b [HeaderSize]byte) Header {
	return Header{Modifier1: b[0], Size: int(binary.LittleEndian.Uint16(b[1:3])), Modifier2: b[3]}
}

// AppendPacket appends a packet to dst: the header and the variables. Of two with one name receivers take the
// last.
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

// ReadPacket reads one packet, and calls add for each variable, in their order. What add gets is its own.
func ReadPacket(r io.Reader, add func(name, value string)) (Header, error) {
	var head [HeaderSize]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return Header{}, fmt.Errorf("uwsgi: read a packet's header: %w", err)
	}
	h := ParseHeader(head)
	vars := make([]byte, h.Size)
	if _, err := io.ReadFull(r, vars); err != nil {
		return h, fmt.Errorf("uwsgi: read the variables: %w", err)
	}
	return h, ParseVars(vars, add)
}

// ParseVars takes the variables of a packet apart.
func ParseVars(b []byte, add func(name, value string)) error {
	for len(b) > 0 {
		name, rest, ok := field(b)
		if !ok {
			return ErrMalformed
		}
		value, rest, ok := field(rest)
		if !ok {
			return ErrMalformed
		}
		add(string(name), string(value))
		b = rest
	}
	return nil
}

// field reads a length in two bytes and as many bytes.
func field(b []byte) (text, rest []byte, ok bool) {
	if len(b) < 2 {
		return nil, nil, false
	}
	n := int(binary.LittleEndian.Uint16(b))
	if len(b) < 2+n {
		return nil, nil, false
	}
	return b[2 : 2+n], b[2+n:], true
}
