package cluster

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"time"
)

// maxPendingHandshakes limits the number of concurrent incoming handshakes.
const mostPending = 256

// The first byte of a connection selects its protocol.
const (
	firstTLS   = 0x16 // a TLS handshake record, RFC 8446, 5.1
	firstPlain = 'T'
)

// acceptLoop accepts connections until the listener is closed. Each handshake runs in its own goroutine, so a slow
// client cannot block the others.
func (c *Cluster) acceptAll() {
	for {
		raw, err := c.tcp.Accept()
		if err != nil {
			if errors.Is(err, net.ErrClosed) || c.life.Err() != nil {
				return
			}
			c.log.Warn("failed to accept a connection on the cluster port", "err", err)
			if !c.pause(100 * time.Millisecond) { // probably out of file descriptors; wait for some to be closed
				return
			}
			continue
		}
		held := c.conns.add(raw, nil)
		if held == nil {
			return
		}
		if !c.spawn(func() { c.welcome(held.(*heldConn)) }) {
			held.Close()
		}
	}
}

// handleConn performs the handshake on a new connection and passes it to the handler for its kind.
func (c *Cluster) welcome(raw *heldConn) {
	place, evicted := c.waiting.enter(raw)
	if evicted {
		c.counters.evicted.Add(1)
	}
	_ = raw.SetDeadline(time.Now().Add(handshakeTime))
	p, take := c.greetBack(raw)
	c.waiting.leave(place)
	if take == nil {
		raw.Close()
		return
	}
	_ = raw.SetDeadline(time.Time{})
	take(p)
}

func (c *Cluster) greetBack(raw *heldConn) (*peerConn, func(*peerConn)) {
	first := make([]byte, 1)
	if _, err := io.ReadFull(raw, first); err != nil {
		c.counters.silent.Add(1)
		return nil, nil
	}
	switch first[0] {
	case firstPlain:
		c.servePlain(raw)
		return nil, nil
	case firstTLS:
		raw.first = first
	default:
		c.counters.unknownBytes.Add(1)
		return nil, nil
	}
	conn := tls.Server(raw, c.dialler.tls)
	if err := conn.Handshake(); err != nil {
		c.counters.handshakes.Add(1)
		if !isBroken(err) {
			c.strangers.note(raw.RemoteAddr(), err)
		}
		return nil, nil
	}
	h, err := readHello(conn)
	if err != nil {
		c.counters.handshakes.Add(1)
		return nil, nil
	}
	p := &peerConn{Conn: conn, id: nodeOf(conn.ConnectionState().PeerCertificates[0]), boot: h.boot}
	return p, c.answerHello(p, h)
}

// isConnectionError reports whether a handshake failed because the connection broke or timed out, as happens with a
// paused node, and not because the peer has a different secret.
func isBroken(err error) bool {
	if t, ok := errors.AsType[net.Error](err); ok && t.Timeout() {
		return true
	}
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op != "remote error" || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, net.ErrClosed)
}

// replyToHello accepts or rejects a hello. It returns the handler for the connection, or nil if it was rejected.
func (c *Cluster) answerHello(p *peerConn, h hello) func(*peerConn) {
	take := c.taker(h.kind)
	answer := []byte{helloWelcome}
	switch ours := c.clusterID(); {
	case areForeign(ours, h.cluster):
		c.counters.foreign.Add(1)
		c.foreigners.note(p.RemoteAddr(), &ForeignError{Addr: p.RemoteAddr().String(), Ours: ours, Theirs: h.cluster})
		answer = append([]byte{helloForeign, byte(len(ours))}, ours...)
		take = nil
	case take == nil:
		answer[0] = helloNobody
	}
	if _, err := p.Write(answer); err != nil {
		return nil
	}
	return take
}

// connHandler returns the handler for a connection kind, or nil.
func (c *Cluster) taker(kind byte) func(*peerConn) {
	switch kind {
	case kindMemberlist:
		return c.transport.take
	case kindFrames:
		return c.serveFrames
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.streams[kind]; s != nil && c.admitted.Load() {
		return s.take
	}
	return nil
}

// readPackets decrypts incoming UDP packets and passes them to memberlist until the socket is closed. Packets that fail
// authentication are dropped and counted here, because memberlist would log each one.
func (c *Cluster) readPackets() {
	buf := make([]byte, 64<<10)
	for {
		n, from, err := c.udp.ReadFrom(buf)
		if err != nil {
			if errors.Is(err, net.ErrClosed) || c.life.Err() != nil {
				return
			}
			if !c.pause(10 * time.Millisecond) { // for example, an ICMP error caused by an earlier send
				return
			}
			continue
		}
		content, err := c.seal.open(buf[:n])
		if err != nil {
			c.counters.packetsRefused.Add(1)
			c.strangers.note(from, ErrSecret)
			continue
		}
		if !c.transport.deliver(content, from) {
			c.counters.packetsDropped.Add(1)
		}
	}
}

// sleep waits for d. It returns false if the node shuts down first.
func (c *Cluster) pause(d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-c.life.Done():
		return false
	}
}
