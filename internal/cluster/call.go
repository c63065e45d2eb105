package cluster

import (
	"context"
	"errors"
	"fmt"
)

var (
	// ErrClosed is returned when the Cluster has shut down or has not started.
	ErrClosed = errors.New("cluster: closed")
	// ErrNoMember is returned when no node with the given ID is known.
	ErrNoMember = errors.New("cluster: no such member")
	// ErrNoHandler is returned when the remote node has no handler for the frame kind.
	ErrNoHandler = errors.New("cluster: no handler for the frame kind")
)

// Handle registers the handler for a frame kind. It must be called before Run. It panics if the kind has a handler.
func (c *Cluster) Handle(kind FrameKind, h Handler) {
	if c.handlers[kind] != nil {
		panic(fmt.Sprintf("cluster: duplicate frame kind %d", kind))
	}
	c.handlers[kind] = h
}

// Call sends a request to a node, which may be this one, and waits for the reply until ctx is done. The caller owns the
// returned slice.
//
// A *RemoteError carries the handler's error. After ErrConnectionLost or a context error, the handler may or may not
// have run. After any other error it did not run.
func (c *Cluster) Call(ctx context.Context, to string, kind FrameKind, payload []byte) ([]byte, error) {
	if to == c.id.ID {
		return c.callSelf(ctx, kind, payload)
	}
	if len(payload) > MaxFramePayload {
		return nil, ErrTooLong
	}

	l := c.link(to)
	if l == nil {
		return nil, fmt.Errorf("call node %s: %w", to, ErrNoMember)
	}

	client, err := l.get(ctx)
	if err != nil {
		return nil, err
	}
	return client.call(ctx, kind, payload)
}

// callSelf runs the handler without using the network. The handler gets a copy of the payload, as in a remote call.
func (c *Cluster) callSelf(ctx context.Context, kind FrameKind, payload []byte) ([]byte, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	h := c.handlers[kind]
	if h == nil {
		return nil, ErrNoHandler
	}
	reply, err := h(ctx, c.id.ID, append([]byte(nil), payload...))
	if err != nil {
		return nil, &RemoteError{Text: err.Error()}
	}
	return reply, nil
}

// Send sends a one-way message to another node, without acknowledgment. It copies the payload and never blocks. A few
// messages are queued while a connection is being established; any that do not fit are dropped and counted.
func (c *Cluster) Send(to string, kind FrameKind, payload []byte) {
	if l := c.link(to); l != nil && len(payload) <= MaxFramePayload {
		l.send(kind, payload)
		return
	}
	c.counters.sendsDropped.Add(1)
}

// link returns the peerLink to a member, or nil for this node and for unknown nodes.
func (c *Cluster) link(id string) *peerLink {
	c.linksMu.RLock()
	l := c.links[id]
	c.linksMu.RUnlock()
	if l != nil || id == c.id.ID {
		return l
	}
	for _, m := range c.Members() {
		if m.ID == id {
			return c.addLink(m)
		}
	}
	return nil
}

// Linked reports whether there is a connection to the given incarnation of a node. The connection drops at once when
// the peer's process dies, and within about four seconds when its machine or the network fails.
func (c *Cluster) Linked(id string, incarnation uint64) bool {
	l := c.link(id)
	if l == nil {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.incarnation == incarnation && l.connected()
}

func (c *Cluster) addLink(m Member) *peerLink {
	c.linksMu.Lock()
	defer c.linksMu.Unlock()
	l := c.links[m.ID]
	if l == nil {
		l = &peerLink{c: c, id: m.ID}
		c.links[m.ID] = l
		l.update(m)
	}
	return l
}

// syncLinks creates, updates and closes links to match the current members.
func (c *Cluster) syncLinks() {
	known := map[string]bool{}
	for _, m := range c.Members() {
		if m.ID != c.id.ID {
			known[m.ID] = true
			c.addLink(m).update(m)
		}
	}

	c.linksMu.Lock()
	defer c.linksMu.Unlock()
	for id, l := range c.links {
		if !known[id] {
			l.close()
			delete(c.links, id)
		}
	}
}

func (c *Cluster) eachLink(f func(*peerLink)) {
	c.linksMu.RLock()
	defer c.linksMu.RUnlock()
	for _, l := range c.links {
		f(l)
	}
}
