// Package fakevoter provides a fake cluster port that accepts release tickets, for tests.
package fakevoter

import (
	"encoding/binary"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"
)

// Voter is a TCP server that records the release tickets it receives and sends scripted replies.
type Voter struct {
	Addr     string
	Tickets  chan []byte
	Requests atomic.Int64
	reply    func(n int64) string // reply to the n-th ticket, counted from 1; "" closes the connection instead
}

// NewVoter starts a Voter on a loopback port. It is closed when the test finishes.
func NewVoter(t *testing.T, reply func(n int64) string) *Voter {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	v := &Voter{Addr: l.Addr().String(), Tickets: make(chan []byte, 1000), reply: reply}
	done := make(chan struct{})
	t.Cleanup(func() { l.Close(); <-done })
	go func() {
		defer close(done)
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			v.serve(c)
		}
	}()
	return v
}

func (v *Voter) serve(c net.Conn) {
	defer c.Close()
	c.SetDeadline(time.Now().Add(5 * time.Second))
	var header [3]byte
	if _, err := io.ReadFull(c, header[:]); err != nil || header[0] != 'T' {
		return
	}

	payload := make([]byte, binary.BigEndian.Uint16(header[1:]))
	if _, err := io.ReadFull(c, payload); err != nil {
		return
	}

	text := v.reply(v.Requests.Add(1))
	v.Tickets <- payload
	if text != "" {
		c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(text))), text...))
	}
}
