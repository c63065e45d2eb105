package cluster

import (
	"context"
	"fmt"
	"sync"
	"time"
)

const (
	// dialTimeout limits one attempt to connect to a peer.
	dialTime = 2 * time.Second
	// Backoff after a failed dial. Until the next attempt is due, calls fail immediately.
	firstRetry, lastRetry = 20 * time.Millisecond, 500 * time.Millisecond
	// maxQueuedFrames is how many one-way frames are queued while a connection is being established.
	mostLater = 64
)

// peerLink manages the frame connection to one peer. It dials on demand and reconnects after a failure.
type link struct {
	c  *Cluster
	id string

	mu     sync.Mutex
	addr   string // last known address of the peer
	boot   uint64
	up     *caller // nil when not connected
	dial   *attempt
	err    error // error of the last dial
	wait   time.Duration
	retry  time.Time // earliest time of the next dial
	later  []laterFrame
	closed bool
}

// dialAttempt is a dial in progress. When done is closed, waiters read the result from the peerLink.
type attempt struct {
	done   chan struct{}
	cancel context.CancelFunc
}

type laterFrame struct {
	kind    FrameKind
	payload []byte
}

// get returns the connection, dialing if necessary.
func (l *link) get(ctx context.Context) (*caller, error) {
	l.mu.Lock()
	up, dial, err := l.ready()
	l.mu.Unlock()
	if up != nil || err != nil {
		return up, err
	}
	select {
	case <-dial.done:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.up == nil {
		return nil, l.lastError()
	}
	return l.up, nil
}

// connOrDial returns the current connection, or else the dial in progress, which it starts if necessary, or else the
// reason that it cannot dial. The caller holds l.mu.
func (l *link) ready() (*caller, *attempt, error) {
	if l.up != nil && l.up.broken() == nil {
		return l.up, nil, nil
	}
	l.up = nil
	if l.dial != nil {
		return nil, l.dial, nil
	}
	if l.closed {
		return nil, nil, ErrClosed
	}
	if l.err != nil && time.Now().Before(l.retry) {
		return nil, nil, l.err
	}
	ctx, cancel := context.WithTimeout(l.c.life, dialTime)
	a := &attempt{done: make(chan struct{}), cancel: cancel}
	addr := l.addr
	if !l.c.spawn(func() { l.connect(ctx, a, addr) }) {
		cancel()
		return nil, nil, ErrClosed
	}
	l.dial = a
	return nil, a, nil
}

func (l *link) lastError() error {
	if l.err == nil {
		return ErrLost
	}
	return l.err
}

// connect dials once and then serves the connection until it fails.
func (l *link) connect(ctx context.Context, a *attempt, addr string) {
	conn, err := l.c.dialler.dial(ctx, addr, kindFrames, l.id)
	a.cancel()
	var up *caller
	if err == nil {
		up = newCaller(conn, &l.c.counters)
	}
	if !l.settle(a, up, err) {
		return
	}
	var wg sync.WaitGroup
	wg.Go(up.write)
	up.read()
	wg.Wait()
}

// finishDial records the result of a dial. It returns false if there is no connection to serve.
func (l *link) settle(a *attempt, up *caller, err error) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer close(a.done)
	if l.dial != a { // the peer moved during the dial, or this node is shutting down
		if up != nil {
			up.fail(ErrLost)
		}
		return false
	}
	l.dial = nil
	if err != nil {
		l.c.counters.dialsFailed.Add(1)
		l.err = fmt.Errorf("cluster: cannot connect to node %s: %w", l.id, err)
		l.wait = min(max(2*l.wait, firstRetry), lastRetry)
		l.retry = time.Now().Add(l.wait)
		l.c.counters.sendsDropped.Add(uint64(len(l.later)))
		l.later = nil
		return false
	}
	l.c.counters.dials.Add(1)
	l.up, l.err, l.wait = up, nil, 0
	for _, f := range l.later {
		up.send(f.kind, f.payload)
	}
	l.later = nil
	return true
}

// send sends a one-way frame, or queues it until the connection is established.
func (l *link) send(kind FrameKind, payload []byte) {
	l.mu.Lock()
	up, _, err := l.ready()
	if up == nil && err == nil && len(l.later) < mostLater {
		l.later = append(l.later, laterFrame{kind, append([]byte(nil), payload...)})
		l.mu.Unlock()
		return
	}
	l.mu.Unlock()
	if up == nil || !up.send(kind, payload) {
		l.c.counters.sendsDropped.Add(1)
	}
}

// update applies the peer's current membership state. It drops the connection if the peer is dead or has a new address
// or incarnation, and connects to a live peer.
func (l *link) follow(m Member) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if moved := l.addr != m.Addr || l.boot != m.Boot; moved || !m.Alive {
		l.addr, l.boot = m.Addr, m.Boot
		l.drop()
		if moved {
			l.err, l.wait = nil, 0
		}
	}
	if m.Alive {
		_, _, _ = l.ready()
	}
}

// drop closes the connection and cancels any dial in progress. The caller holds l.mu.
func (l *link) drop() {
	if l.up != nil {
		l.up.fail(ErrLost)
		l.up = nil
	}
	if l.dial != nil {
		l.dial.cancel()
		l.dial = nil
	}
}

func (l *link) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	l.drop()
}

func (l *link) tick() {
	l.mu.Lock()
	up := l.up
	l.mu.Unlock()
	if up != nil {
		up.tick()
	}
}
