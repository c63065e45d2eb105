package cluster

import (
	"bytes"
	"fmt"

	"github.com/hashicorp/memberlist"
)

// datagramPrefix distinguishes a datagram from an announcement.
const datagramPrefix = "cohort datagram\x00"

// HandleDatagrams sets the handler for the payloads of SendDatagram. It must be called before Run. The handler must not
// block or retain the payload.
func (c *Cluster) HandleDatagrams(h func(payload []byte)) { c.datagrams = h }

// SendDatagram sends a small payload to a member in one UDP packet, so it can arrive although TCP is blocked. The packet
// is authenticated, but it may be lost, reordered or replayed. SendDatagram must not be called before Run is ready.
func (c *Cluster) SendDatagram(to string, payload []byte) error {
	addr, ok := c.Address(to)
	if !ok {
		return fmt.Errorf("send datagram to node %s: %w", to, ErrNoMember)
	}
	return c.list.Load().SendToAddress(memberlist.Address{Addr: addr, Name: to}, append([]byte(datagramPrefix), payload...))
}

// receiveDatagram passes msg to the handler if it is a datagram, and reports whether it is one.
func (c *Cluster) receiveDatagram(msg []byte) bool {
	payload, ok := bytes.CutPrefix(msg, []byte(datagramPrefix))
	if ok && c.datagrams != nil {
		c.datagrams(payload)
	}
	return ok
}
