package cluster

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"
)

// MaxFramePayload is the maximum payload of a request or reply, in bytes.
const MaxFramePayload = 8 << 20

// frameHeaderLen is the size of a frame header: type (1), kind (1), payload length (4), ID (8) and timeout in
// milliseconds (4). The payload follows.
const frameHeaderLen = 18

// frameType is the role of a frame in the protocol. Unknown types, from later versions, are skipped.
type frameType uint8

const (
	frameRequest frameType = iota + 1 // expects a reply with the same ID
	frameOneWay                       // expects no reply
	frameReply
	frameError // a reply whose payload is an error message
	framePing  // expects a pong, independently of running handlers
	framePong
	frameNoHandler // a reply to a request of a kind that has no handler
)

type frame struct {
	typ     frameType
	kind    FrameKind
	id      uint64
	timeout uint32 // the caller's remaining time in milliseconds; 0 for no deadline
	payload []byte
}

// ErrTooLong is returned when a payload exceeds MaxFramePayload.
var ErrTooLong = errors.New("cluster: payload exceeds the maximum frame size")

func (f *frame) append(dst []byte) []byte {
	dst = append(dst, byte(f.typ), byte(f.kind))
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(f.payload)))
	dst = binary.BigEndian.AppendUint64(dst, f.id)
	dst = binary.BigEndian.AppendUint32(dst, f.timeout)
	return append(dst, f.payload...)
}

// readFrame reads one frame. The payload is newly allocated.
func readFrame(r *bufio.Reader) (f frame, err error) {
	head, err := r.Peek(frameHeaderLen)
	if err != nil {
		if err == io.EOF && len(head) > 0 {
			err = io.ErrUnexpectedEOF
		}
		return frame{}, err
	}

	f = frame{
		typ: frameType(head[0]), kind: FrameKind(head[1]),
		id: binary.BigEndian.Uint64(head[6:]), timeout: binary.BigEndian.Uint32(head[14:]),
	}

	n := int(binary.BigEndian.Uint32(head[2:]))
	if n > MaxFramePayload {
		return frame{}, ErrTooLong
	}

	_, _ = r.Discard(frameHeaderLen) // cannot fail after Peek
	f.payload, err = readPayload(r, n)
	return f, err
}

// initialPayloadAlloc is the most memory allocated for a payload before any of it has arrived.
const initialPayloadAlloc = 64 << 10

func readPayload(r io.Reader, n int) ([]byte, error) {
	if n == 0 {
		return nil, nil
	}

	b := make([]byte, min(n, initialPayloadAlloc))
	for have := 0; ; {
		k, err := io.ReadFull(r, b[have:])
		if err != nil {
			return nil, noEOF(err)
		}
		if have += k; have == n {
			return b, nil
		}
		b = append(b, make([]byte, min(n-have, have))...)
	}
}

func noEOF(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}
