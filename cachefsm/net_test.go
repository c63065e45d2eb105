package cachefsm

import (
	"context"
	"fmt"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"
)

// testNetwork is an in-memory network for raft streams and frames. As in a real partition, blocked traffic is delayed
// and not refused.
type testNetwork struct {
	mu                 sync.Mutex
	hosts              map[string]*testHost
	cut                map[[2]string]bool
	changed            chan struct{} // closed when the network settings change
	latency            time.Duration // one-way latency of each message
	framesBypassFaults bool          // frames bypass all faults, which then affect only raft streams
	slow               string        // ID of a node with extra latency
	slowLatency        time.Duration
	bandwidth          map[string]int           // by node: bytes per second that each of its raft streams receives
	distance           map[string]time.Duration // by node: delay of each write of its raft streams
	maxWrite           map[string]int           // by node: larger writes to its raft streams are lost, as in an MTU black hole
	largeHandshakes    bool                     // maxWrite also prevents new connections, as with TLS
	// dropReply reports whether to drop the reply to a frame after it was handled.
	dropReply func(from, to string, kind uint8) bool
	// before is called before each frame is handled.
	before func(from, to string, kind uint8)
}

func newTestNetwork() *testNetwork {
	return &testNetwork{hosts: map[string]*testHost{}, cut: map[[2]string]bool{}, bandwidth: map[string]int{}, changed: make(chan struct{})}
}

// testHost is one node's network endpoint. It implements StreamLayer and RPCClient.
type testHost struct {
	w        *testNetwork
	id       string
	incoming chan net.Conn
	closed   chan struct{}
	once     sync.Once
	group    *Group
}

func (n *testNetwork) host(id string) *testHost {
	h := &testHost{w: n, id: id, incoming: make(chan net.Conn), closed: make(chan struct{})}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.hosts[id] = h
	return h
}

func (n *testNetwork) change(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
	close(n.changed)
	n.changed = make(chan struct{})
}

// isolate partitions a node from all others.
func (n *testNetwork) isolate(id string) {
	n.change(func() {
		for other := range n.hosts {
			n.cut[[2]string{id, other}], n.cut[[2]string{other, id}] = true, true
		}
		delete(n.cut, [2]string{id, id})
	})
}

// blockOneWay blocks traffic from one node to another.
func (n *testNetwork) blockOneWay(from, to string) {
	n.change(func() { n.cut[[2]string{from, to}] = true })
}

// setLatency sets the latency of every message.
func (n *testNetwork) setLatency(d time.Duration) { n.change(func() { n.latency = d }) }

// setSlowNode adds round-trip latency to one node. An empty id removes it.
func (n *testNetwork) setSlowNode(id string, late time.Duration) {
	n.change(func() { n.slow, n.slowLatency = id, late })
}

// setBandwidth limits the bytes per second that each raft stream of one node receives.
func (n *testNetwork) setBandwidth(id string, rate int) {
	n.change(func() { n.bandwidth[id] = rate })
}

// setDistance adds a round-trip time to each request that a follower receives. Unlike with setSlowNode, it does not depend on
// the size of the request, because only the response is delayed.
func (n *testNetwork) setDistance(id string, roundTrip time.Duration) {
	n.change(func() { n.distance = map[string]time.Duration{id: roundTrip} })
}

func (n *testNetwork) heal() { n.change(func() { clear(n.cut) }) }

func (n *testNetwork) isBlocked(from, to string) (bool, <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.cut[[2]string{from, to}], n.changed
}

// waitForPath waits until traffic can pass from one node to another. It returns false if a stop channel is closed
// first.
func (n *testNetwork) waitForPath(from, to string, stop ...<-chan struct{}) bool {
	stop = append(stop, nil, nil)
	n.mu.Lock()
	late := n.latency
	if n.slow == from || n.slow == to {
		late += n.slowLatency / 2
	}

	n.mu.Unlock()
	if late > 0 {
		select {
		case <-time.After(late):
		case <-stop[0]:
			return false
		case <-stop[1]:
			return false
		}
	}

	for {
		cut, changed := n.isBlocked(from, to)
		if !cut {
			return true
		}

		select {
		case <-changed:
		case <-stop[0]:
			return false
		case <-stop[1]:
			return false
		}
	}
}

func (n *testNetwork) waitForFramePath(from, to string, stop <-chan struct{}) bool {
	n.mu.Lock()
	spared := n.framesBypassFaults
	n.mu.Unlock()
	return spared || n.waitForPath(from, to, stop)
}

func (n *testNetwork) get(id string) *testHost {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.hosts[id]
}

// groupOf returns the group of a node, or nil if the node has not opened it yet.
func (n *testNetwork) groupOf(id string) *Group {
	n.mu.Lock()
	defer n.mu.Unlock()
	if h := n.hosts[id]; h != nil {
		return h.group
	}
	return nil
}

var errNoHost = fmt.Errorf("no such host: %w", syscall.ECONNREFUSED)

// Call implements RPCClient.
func (h *testHost) Call(ctx context.Context, to string, kind uint8, payload []byte) ([]byte, error) {
	if !h.w.waitForFramePath(h.id, to, ctx.Done()) {
		return nil, ctx.Err()
	}
	far := h.w.groupOf(to)
	if far == nil {
		return nil, errNoHost
	}

	h.w.mu.Lock()
	before, lose := h.w.before, h.w.dropReply
	h.w.mu.Unlock()
	if before != nil {
		before(h.id, to, kind)
	}

	handle := map[uint8]func(context.Context, string, []byte) ([]byte, error){
		kinds.Apply: far.HandleApply, kinds.Read: far.HandleRead, kinds.Term: far.HandleTerm,
		kinds.Forget: far.HandleForget,
	}[kind]

	b, err := handle(ctx, h.id, slices.Clone(payload))
	if lose != nil && lose(h.id, to, kind) {
		<-ctx.Done()
	}
	if !h.w.waitForFramePath(to, h.id, ctx.Done()) || ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return b, err
}

// Accept implements StreamLayer, as do Close, Addr and Dial.
func (h *testHost) Accept() (net.Conn, error) {
	select {
	case c := <-h.incoming:
		return c, nil
	case <-h.closed:
		return nil, net.ErrClosed
	}
}

func (h *testHost) Close() error {
	h.once.Do(func() { close(h.closed) })
	return nil
}

func (h *testHost) Addr() net.Addr { return nodeAddr(h.id) }

func (h *testHost) Dial(id string, timeout time.Duration) (net.Conn, error) {
	expired := make(chan struct{})
	timer := time.AfterFunc(timeout, func() { close(expired) })
	defer timer.Stop()
	if !h.w.waitForPath(h.id, id, expired, h.closed) {
		return nil, os.ErrDeadlineExceeded
	}

	h.w.mu.Lock()
	blackHole := h.w.maxWrite[h.id]+h.w.maxWrite[id] > 0
	h.w.mu.Unlock()
	if blackHole && h.w.largeHandshakes {
		<-expired
		return nil, os.ErrDeadlineExceeded
	}

	far := h.w.get(id)
	if far == nil {
		return nil, errNoHost
	}
	near, remote := net.Pipe()

	select {
	case far.incoming <- &partitionableConn{Conn: remote, w: h.w, from: id, to: h.id, closed: make(chan struct{})}:
		return &partitionableConn{Conn: near, w: h.w, from: h.id, to: id, closed: make(chan struct{})}, nil
	case <-far.closed:
	case <-expired:
	case <-h.closed:
	}

	_ = near.Close()
	return nil, os.ErrDeadlineExceeded
}

// partitionableConn is a connection whose writes block during a partition.
type partitionableConn struct {
	net.Conn
	w        *testNetwork
	from, to string
	closed   chan struct{}
	once     sync.Once

	mu       sync.Mutex
	deadline time.Time
}

func (c *partitionableConn) SetWriteDeadline(t time.Time) error {
	c.mu.Lock()
	c.deadline = t
	c.mu.Unlock()
	return c.Conn.SetWriteDeadline(t)
}

func (c *partitionableConn) SetDeadline(t time.Time) error {
	c.mu.Lock()
	c.deadline = t
	c.mu.Unlock()
	return c.Conn.SetDeadline(t)
}

func (c *partitionableConn) Write(b []byte) (int, error) {
	c.mu.Lock()
	deadline := c.deadline
	c.mu.Unlock()
	expired := make(chan struct{})
	if !deadline.IsZero() {
		timer := time.AfterFunc(time.Until(deadline), func() { close(expired) })
		defer timer.Stop()
	}

	c.w.mu.Lock()
	limit := max(c.w.maxWrite[c.from], c.w.maxWrite[c.to])
	rate := c.w.bandwidth[c.to]
	delay := c.w.distance[c.from]
	c.w.mu.Unlock()

	if rate > 0 {
		delay += time.Duration(len(b)) * time.Second / time.Duration(rate)
	}
	if delay > 0 {
		select {
		case <-time.After(delay):
		case <-expired:
			return 0, os.ErrDeadlineExceeded
		case <-c.closed:
			return 0, net.ErrClosed
		}
	}

	if limit > 0 && len(b) > limit {
		select {
		case <-expired:
		case <-c.closed:
		}
		return 0, os.ErrDeadlineExceeded
	}

	if !c.w.waitForPath(c.from, c.to, expired, c.closed) {
		return 0, os.ErrDeadlineExceeded
	}
	return c.Conn.Write(b)
}

func (c *partitionableConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}
