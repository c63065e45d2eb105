package cluster

import (
	"context"
	"fmt"
	"sync"
	"time"
)

const (
	// dialTimeout limits one attempt to open a TCP connection to a peer. The handshake may take longer: a peer that has
	// accepted the connection is only slow, and a new attempt would repeat the work of both sides.
	dialTimeout = 2 * time.Second
	// Backoff after a failed dial. Until the next attempt is due, calls fail immediately.
	minDialBackoff, maxDialBackoff = 20 * time.Millisecond, 500 * time.Millisecond
	// maxQueuedFrames is how many one-way frames are queued while a connection is being established.
	maxQueuedFrames = 64
	// replaceInterval is the minimum time between two dials to replace a silent connection.
	replaceInterval = time.Second
	// minReplaceGrace is the minimum time that a silent connection has to answer after its replacement is established.
	minReplaceGrace = 50 * time.Millisecond
	// minDrainTime is how long a replaced connection stays open for one-way frames and for calls that are about to start.
	minDrainTime = time.Second
)

// peerLink manages the frame connection to one peer. It dials on demand and reconnects after a failure.
//
// It also replaces a connection that stays silent although a new one works, as happens when a firewall loses its state. The
// streams to the peer have no pings of their own, so the silent ones are closed at the same time.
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

	latest     *frameClient // the last value of client that was not nil
	replaceAt  time.Time    // earliest time of the next dial to replace a silent connection
	draining   *frameClient // a replaced connection whose calls may still be answered, or nil
	drainUntil time.Time    // earliest time to close draining
}

// dialAttempt is a dial in progress. When done is closed, waiters read the result from the peerLink.
type dialAttempt struct {
	done     chan struct{}
	cancel   context.CancelFunc
	replaces *frameClient // the silent connection, or nil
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
	if l.connected() {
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
	if !l.startDial() {
		return nil, nil, ErrClosed
	}
	return nil, l.dial, nil
}

// replaceIfSilent dials a second connection if the current one is silent. The current one stays in use meanwhile.
func (l *peerLink) replaceIfSilent() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.connected() || l.dial != nil || l.draining != nil || time.Now().Before(l.replaceAt) {
		return
	}

	if _, silent := l.client.silence.silent(); silent && !l.c.dialer.slow.contains(l.addr) {
		l.replaceAt = time.Now().Add(replaceInterval)
		l.startDial()
	}
}

// connected reports whether the link has an open connection. The caller holds l.mu.
func (l *peerLink) connected() bool { return l.client != nil && l.client.failure() == nil }

// startDial sets l.dial. It returns false if the node is shutting down. The caller holds l.mu.
func (l *peerLink) startDial() bool {
	ctx, cancel := context.WithCancel(l.c.ctx)
	a := &dialAttempt{done: make(chan struct{}), cancel: cancel, replaces: l.client}
	addr := l.addr
	if !l.c.spawn(func() { l.connect(ctx, a, addr) }) {
		cancel()
		return false
	}
	l.dial = a
	return true
}

func (l *peerLink) lastError() error {
	if l.err == nil {
		return ErrConnectionLost
	}
	return l.err
}

// connect dials once and then serves the connection until it fails.
func (l *peerLink) connect(ctx context.Context, a *dialAttempt, addr string) {
	start := time.Now()
	conn, err := l.c.dialer.dialWithin(ctx, dialTimeout, addr, kindFrames, l.id)
	a.cancel()
	var client *frameClient
	if err == nil {
		client = newFrameClient(conn, &l.c.counters)
		client.silence.ping = client.ping
		client.silence.onSilent = l.replaceIfSilent
	}

	// A peer that was only slow answers the handshake and the ping at about the same time, in either order.
	if err == nil && a.replaces != nil {
		select {
		case <-time.After(min(max(time.Since(start), minReplaceGrace), silenceTimeout)):
		case <-a.replaces.done:
		}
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
		l.discardQueued()
		return false
	}

	l.c.counters.dials.Add(1)
	l.err = nil
	l.backoff = 0
	if !l.retireLatest() {
		client.fail(ErrConnectionLost)
		return false
	}

	l.client = client
	l.latest = client
	for _, f := range l.queued {
		client.send(f.kind, f.payload)
	}
	l.queued = nil
	return true
}

// retireLatest prepares for a new connection to succeed the previous one. It returns false if the previous one works again.
// The caller holds l.mu.
func (l *peerLink) retireLatest() bool {
	if l.latest == nil {
		return true
	}
	detected, silent := l.latest.silence.silent()
	if !silent {
		return !l.connected()
	}

	l.c.conns.closeSilentStreams(l.id, detected)
	if l.connected() {
		l.draining = l.client
		l.drainUntil = time.Now().Add(minDrainTime)
	}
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

	if !m.Alive {
		// The peer may return hours later, and would then take the time in an old health report for the current one.
		l.discardQueued()
		return
	}
	_, _, _ = l.connOrDial()
}

// discardQueued drops and counts the frames that wait for a connection. The caller holds l.mu.
func (l *peerLink) discardQueued() {
	l.c.counters.sendsDropped.Add(uint64(len(l.queued)))
	l.queued = nil
}

// drop closes the connections and cancels any dial in progress. The caller holds l.mu.
func (l *peerLink) drop() {
	if l.client != nil {
		l.client.fail(ErrConnectionLost)
		l.client = nil
	}
	l.closeDraining()
	if l.dial != nil {
		l.dial.cancel()
		l.dial = nil
	}
}

// closeDraining closes the replaced connection, if any. The caller holds l.mu.
func (l *peerLink) closeDraining() {
	if l.draining != nil {
		l.draining.fail(ErrConnectionLost)
		l.draining = nil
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
	if l.client != nil {
		l.client.tick()
	}
	if l.draining != nil {
		l.draining.tick()
		if !l.draining.hasCalls() && time.Now().After(l.drainUntil) {
			l.closeDraining()
		}
	}
	l.mu.Unlock()

	l.replaceIfSilent()
}
