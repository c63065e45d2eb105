package cluster

import (
	"encoding/binary"
	"errors"
	"io"
)

// A plain request is for a process that is not a member and does not use TLS. It consists of the byte 'T', a two-byte
// length and the payload; the reply is a length and a payload. Any client can send one, so the payload must
// authenticate itself.

// MaxPlainPayload is the maximum payload of a plain request or reply, in bytes.
const MaxPlainPayload = 4096

var errPlainTooLong = errors.New("plain message exceeds the maximum size")

// HandlePlain registers the handler for plain requests. It must be called before Run. If h returns nil, the connection
// is closed without a reply. h must return quickly, because plain requests share the slots and the 5-second timeout
// of handshakes.
func (c *Cluster) HandlePlain(h func(payload []byte) (reply []byte)) { c.plain = h }

// servePlain reads one plain request and writes the reply. The caller closes the connection.
func (c *Cluster) servePlain(conn io.ReadWriter) {
	payload, err := readPlain(conn)
	if err != nil || c.plain == nil {
		c.counters.plainRefused.Add(1)
		return
	}
	reply := c.plain(payload)
	if reply == nil || len(reply) > MaxPlainPayload {
		c.counters.plainRefused.Add(1)
		return
	}
	c.counters.plain.Add(1)
	_, _ = conn.Write(appendPlain(nil, reply)) // on failure the client retries
}

func appendPlain(dst, payload []byte) []byte {
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(payload)))
	return append(dst, payload...)
}

func readPlain(r io.Reader) ([]byte, error) {
	var head [2]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, err
	}
	n := binary.BigEndian.Uint16(head[:])
	if n > MaxPlainPayload {
		return nil, errPlainTooLong
	}
	b := make([]byte, n)
	_, err := io.ReadFull(r, b)
	return b, err
}
