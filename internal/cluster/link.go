package cluster

import (
	"context"
	"fmt"
	"sync"
	"time"
)

const (
	// dialTimeout limits one attempt to connect to a peer.
	dialTimeout = 2 * time.Second
	// Backoff after a failed dial. Until the next attempt is due, calls fail immediately.
	minDialBackoff, maxDialBackoff = 20 * time.Millisecond, 500 * time.Millisecond
	// maxQueuedFrames is how many one-way frames are queued while a connection is being established.
	maxQueuedFrames = 64
)

// peerLink manages the frame connection to one peer. It dials on demand and reconnects after a failure.
type peerLink struct {
	c  *Cluster
	id string

	mu          sync.Mutex
	addr        string // last known address of the peer
	incarnation uint64
	client      *frameClient // nil when not connected
	dial        *dialAttempt
	err         error // error of the last dial
	backoff     time.Duration
	retryAt     time.Time // earliest time of the next dial
	queued      []queuedFrame
	closed      bool
}

// dialAttempt is a dial in progress. When done is closed, waiters read the result from the peerLink.
type dialAttempt struct {
	done   chan struct{}
	cancel context.CancelFunc
}

type queuedFrame struct {
	kind    FrameKind
	payload []byte
}

// get returns the connection, dialing if necessary.
func (l *peerLink) get(ctx context.Context) (*frameClient, error) {
	l.mu.Lock()
	client, dial, err := l.connOrDial()
	l.mu.Unlock()
	if client != nil || err != nil {
		return client, err
	}
	select {
	case <-dial.done:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.client == nil {
		return nil, l.lastError()
	}
	return l.client, nil
}

// connOrDial returns the current connection, or else the dial in progress, which it starts if necessary, or else the
// reason that it cannot dial. The caller holds l.mu.
func (l *peerLink) connOrDial() (*frameClient, *dialAttempt, error) {
	if l.client != nil && l.client.failure() == nil {
		return l.client, nil, nil
	}
	l.client = nil
	if l.dial != nil {
		return nil, l.dial, nil
	}
	if l.closed {
		return nil, nil, ErrClosed
	}
	if l.err != nil && time.Now().Before(l.retryAt) {
		return nil, nil, l.err
	}
	ctx, cancel := context.WithTimeout(l.c.ctx, dialTimeout)
	a := &dialAttempt{done: make(chan struct{}), cancel: cancel}
	addr := l.addr
	if !l.c.spawn(func() { l.connect(ctx, a, addr) }) {
		cancel()
		return nil, nil, ErrClosed
	}
	l.dial = a
	return nil, a, nil
}

func (l *peerLink) lastError() error {
	if l.err == nil {
		return ErrConnectionLost
	}
	return l.err
}

// connect dials once and then serves the connection until it fails.
func (l *peerLink) connect(ctx context.Context, a *dialAttempt, addr string) {
	conn, err := l.c.dialer.dial(ctx, addr, kindFrames, l.id)
	a.cancel()
	var client *frameClient
	if err == nil {
		client = newFrameClient(conn, &l.c.counters)
	}
	if !l.finishDial(a, client, err) {
		return
	}
	var wg sync.WaitGroup
	wg.Go(client.writeLoop)
	client.readLoop()
	wg.Wait()
}

// finishDial records the result of a dial. It returns false if there is no connection to serve.
func (l *peerLink) finishDial(a *dialAttempt, client *frameClient, err error) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer close(a.done)
	if l.dial != a { // the peer moved during the dial, or this node is shutting down
		if client != nil {
			client.fail(ErrConnectionLost)
		}
		return false
	}
	l.dial = nil
	if err != nil {
		l.c.counters.dialsFailed.Add(1)
		l.err = fmt.Errorf("cluster: cannot connect to node %s: %w", l.id, err)
		l.backoff = min(max(2*l.backoff, minDialBackoff), maxDialBackoff)
		l.retryAt = time.Now().Add(l.backoff)
		l.c.counters.sendsDropped.Add(uint64(len(l.queued)))
		l.queued = nil
		return false
	}
	l.c.counters.dials.Add(1)
	l.client = client
	l.err = nil
	l.backoff = 0
	for _, f := range l.queued {
		client.send(f.kind, f.payload)
	}
	l.queued = nil
	return true
}

// send sends a one-way frame, or queues it until the connection is established.
func (l *peerLink) send(kind FrameKind, payload []byte) {
	l.mu.Lock()
	client, _, err := l.connOrDial()
	if client == nil && err == nil && len(l.queued) < maxQueuedFrames {
		l.queued = append(l.queued, queuedFrame{kind, append([]byte(nil), payload...)})
		l.mu.Unlock()
		return
	}
	l.mu.Unlock()
	if client == nil || !client.send(kind, payload) {
		l.c.counters.sendsDropped.Add(1)
	}
}

// update applies the peer's current membership state. It drops the connection if the peer is dead or has a new address
// or incarnation, and connects to a live peer.
func (l *peerLink) update(m Member) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if moved := l.addr != m.Addr || l.incarnation != m.Incarnation; moved || !m.Alive {
		l.addr = m.Addr
		l.incarnation = m.Incarnation
		l.drop()
		if moved {
			l.err = nil
			l.backoff = 0
		}
	}
	if m.Alive {
		_, _, _ = l.connOrDial()
	}
}

// drop closes the connection and cancels any dial in progress. The caller holds l.mu.
func (l *peerLink) drop() {
	if l.client != nil {
		l.client.fail(ErrConnectionLost)
		l.client = nil
	}
	if l.dial != nil {
		l.dial.cancel()
		l.dial = nil
	}
}

func (l *peerLink) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	l.drop()
}

func (l *peerLink) tick() {
	l.mu.Lock()
	client := l.client
	l.mu.Unlock()
	if client != nil {
		client.tick()
	}
}
