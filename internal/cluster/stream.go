package cluster

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"
)

// streamBacklog is the length of the accept queue. Further streams are closed.
const streamBacklog = 64

// StreamLayer listens for and dials connections of one kind. Nodes are addressed by ID, and each dial looks up the
// current address in the member list, so no address is ever stored.
type StreamLayer struct {
	c      *Cluster
	kind   byte
	queue  chan net.Conn
	ctx    context.Context // ends with Close or the cluster's shutdown
	cancel context.CancelFunc
	once   sync.Once
}

// Streams returns a StreamLayer for a connection kind, a byte that both sides agree on. It panics for the reserved
// kinds 'M' and 'F'. A second call with the same kind replaces the earlier StreamLayer, which then accepts no more
// connections.
func (c *Cluster) Streams(kind byte) *StreamLayer {
	if kind == kindMemberlist || kind == kindFrames {
		panic(fmt.Sprintf("cluster: stream kind %q is reserved", kind))
	}
	s := &StreamLayer{c: c, kind: kind, queue: make(chan net.Conn, streamBacklog)}
	s.ctx, s.cancel = context.WithCancel(c.ctx)

	c.mu.Lock()
	defer c.mu.Unlock()
	c.streams[kind] = s
	return s
}

// StreamFilter decides whether to accept a stream from the node with the ID peer. clusterID is empty if that node has
// none. If closed is not nil, it is called once when the user of the stream closes it. It is called concurrently.
type StreamFilter func(peer, clusterID string) (closed func(), ok bool)

// SetStreamFilter sets the filter for the incoming connections of every StreamLayer. It must be called before Run.
func (c *Cluster) SetStreamFilter(f StreamFilter) { c.streamFilter = f }

// filterStream reports whether a connection passes the StreamFilter, or is not subject to it.
func (c *Cluster) filterStream(p *peerConn, h helloMessage) bool {
	if c.streamFilter == nil || h.kind == kindMemberlist || h.kind == kindFrames {
		return true
	}

	closed, ok := c.streamFilter(p.id, h.cluster)
	if closed != nil {
		p.NetConn().(*trackedConn).setOnClose(closed)
	}
	return ok
}

// enqueue queues an incoming connection for Accept.
func (s *StreamLayer) enqueue(p *peerConn) {
	select {
	case <-s.ctx.Done():
	default:
		select {
		case s.queue <- p:
			return
		default:
		}
	}
	p.NetConn().Close()
}

// Accept waits for the next connection. It returns net.ErrClosed after Close or shutdown.
func (s *StreamLayer) Accept() (net.Conn, error) {
	select {
	case conn := <-s.queue:
		return conn, nil
	case <-s.ctx.Done():
	}
	return nil, net.ErrClosed
}

// Close stops accepting connections, and cancels the dials in progress, which raft waits for when it shuts down. The port
// and the established connections stay open.
func (s *StreamLayer) Close() error {
	s.once.Do(func() {
		s.cancel()
		s.c.mu.Lock()
		if s.c.streams[s.kind] == s {
			delete(s.c.streams, s.kind)
		}
		s.c.mu.Unlock()

		for {
			select {
			case conn := <-s.queue:
				conn.Close()
			default:
				return
			}
		}
	})
	return nil
}

// Addr returns this node's ID as an address.
func (s *StreamLayer) Addr() net.Addr { return nodeAddr(s.c.id.ID) }

// Dial connects to the node with the given ID at its current address. The connection is closed if the network
// appears to have lost it; see peerLink.
func (s *StreamLayer) Dial(id string, timeout time.Duration) (net.Conn, error) {
	addr, ok := s.c.Address(id)
	if !ok || !s.c.admitted.Load() {
		return nil, fmt.Errorf("dial node %s: %w", id, ErrNoMember)
	}
	ctx, cancel := context.WithTimeout(s.ctx, timeout)
	defer cancel()
	conn, err := s.c.dialer.dial(ctx, addr, s.kind, id)
	if err != nil {
		return nil, fmt.Errorf("dial node %s: %w", id, err)
	}

	conn.NetConn().(*trackedConn).markStream(id)
	return conn, nil
}

// nodeAddr is a node ID used as a net.Addr.
type nodeAddr string

func (nodeAddr) Network() string  { return "cohort" }
func (a nodeAddr) String() string { return string(a) }
