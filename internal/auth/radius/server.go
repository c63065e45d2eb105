package radius

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"github.com/cohortd/cohort/internal/auth"
)

const (
	initialRetransmitTimeout = time.Second // longest wait before the first retransmission
	probeInterval            = time.Second // between probes of a server that is down
	probeTimeout             = time.Second // for a background probe, while another server handles the login
	silenceDivisor           = 2           // a server is marked down only after silence for timeout/silenceDivisor

	maxBurst    = 64                    // unanswered requests per burstWindow; a server's socket buffer holds few more
	burstWindow = 50 * time.Millisecond // how long an unanswered request counts toward maxBurst
)

// radiusServer holds the connections and health state of one RADIUS server.
//
// The server is marked down if it is unreachable, or if a request times out and the server has responded to no other
// request in that time. Its pending requests then fail over. While it is down, one request per second probes it.
type radiusServer struct {
	addr            string
	health          *auth.ServerHealth // the server is down while this has a failure; updated under mu
	dial            func(ctx context.Context) (net.Conn, error)
	stream          bool // the transport is reliable (TLS), so requests are not retransmitted
	secret          []byte
	signing         signingPolicy
	retries         int  // retransmissions per request
	useStatusServer bool // probe with Status-Server requests

	slots   chan struct{} // one token per outstanding request
	burst   chan struct{} // one token per unanswered request sent within burstWindow
	dialing chan struct{} // held while a new connection is being opened

	mu           sync.Mutex
	conns        []*serverConn
	down         chan struct{} // closed while the server is down
	lastResponse time.Time     // time of the last valid response
	lastProbe    time.Time     // start of the last probe
	hasSigned    bool          // the server has sent a Message-Authenticator at least once
	discarded    map[error]int
	closed       bool

	done chan struct{} // closed by close
	wg   sync.WaitGroup
}

func newServer(addr string) *radiusServer {
	return &radiusServer{
		addr:      addr,
		health:    &auth.ServerHealth{Address: addr},
		slots:     make(chan struct{}, maxConns*idsPerConn),
		burst:     make(chan struct{}, maxBurst),
		dialing:   make(chan struct{}, 1),
		down:      make(chan struct{}),
		discarded: map[error]int{},
		done:      make(chan struct{}),
	}
}

var (
	errClosed = errors.New("RADIUS client is closed")
	errBusy   = errors.New("too many pending requests for this server")
)

// requestBuilder builds a request for the given Identifier and local socket address.
type requestBuilder func(id byte, local net.Addr) (*request, error)

// roundTrip sends a request and returns its response, or an error if none arrives within timeout.
func (s *radiusServer) roundTrip(ctx context.Context, timeout time.Duration, build requestBuilder) (*pendingRequest, response, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	start := time.Now()
	r, a, err := s.exchange(ctx, build)
	if errors.Is(err, errConnClosed) { // the server may have closed an idle connection; retry on a new one
		r, a, err = s.exchange(ctx, build)
	}
	if r != nil && errors.Is(err, context.DeadlineExceeded) {
		err = s.handleTimeout(r, start, timeout)
	}
	return r, a, err
}

// exchange sends one request on one connection and retransmits it until the deadline of ctx. The returned
// pendingRequest is nil if nothing was sent.
func (s *radiusServer) exchange(ctx context.Context, build requestBuilder) (*pendingRequest, response, error) {
	down := s.downSignal()
	release, err := s.admit(ctx, down)
	if err != nil {
		return nil, response{}, err
	}
	defer release()

	r, err := s.register(ctx, down, build)
	if err != nil {
		return nil, response{}, err
	}
	defer s.release(r)

	end, _ := ctx.Deadline()
	for _, wait := range retransmitTimeouts(time.Until(end), s.retransmissions()) {
		if err := s.send(ctx, r); err != nil {
			return r, response{}, err
		}

		timer := time.NewTimer(wait)
		select {
		case o := <-r.done:
			timer.Stop()
			return r, o.response, o.err
		case <-timer.C:
			continue
		case <-down:
			err = s.downError()
		case <-s.done:
			err = errClosed
		case <-ctx.Done():
			err = ctx.Err()
		}

		timer.Stop()
		return r, response{}, err
	}
	return r, response{}, context.DeadlineExceeded
}

func (s *radiusServer) retransmissions() int {
	if s.stream {
		return 0
	}
	return s.retries
}

// retransmitTimeouts returns how long to wait after each transmission of a request. The waits start at no more than one
// second and double each time, with 10% jitter to avoid synchronized retries. The last one takes the rest of timeout.
func retransmitTimeouts(timeout time.Duration, retries int) []time.Duration {
	all := make([]time.Duration, 0, retries+1)
	timeout = max(timeout, 0)
	wait := min(initialRetransmitTimeout, timeout/time.Duration(int64(1)<<(retries+1)-1))
	for range retries {
		w := wait - wait/10 + rand.N(wait/5+1)
		all = append(all, w)
		timeout -= w
		wait *= 2
	}
	return append(all, timeout)
}

// admit waits until the server can take another request, and returns a function that releases the slot. It paces bursts
// to the server's response rate: sent all at once, most requests would overflow the server's socket buffer, and the
// burst of responses would delay this node's other work. A request counts toward the burst only for burstWindow, so
// many can be outstanding when responses are slow, as with a confirmation on the user's phone.
func (s *radiusServer) admit(ctx context.Context, down <-chan struct{}) (release func(), err error) {
	if err := s.acquire(ctx, down, s.slots); err != nil {
		return nil, err
	}
	if err := s.acquire(ctx, down, s.burst); err != nil {
		<-s.slots
		return nil, err
	}

	age := time.AfterFunc(burstWindow, func() { <-s.burst })
	return func() {
		if age.Stop() {
			<-s.burst
		}
		<-s.slots
	}, nil
}

// register allocates an Identifier on a connection, builds the request and marks it as pending.
func (s *radiusServer) register(ctx context.Context, down <-chan struct{}, build requestBuilder) (*pendingRequest, error) {
	r, err := s.allocateID(ctx, down)
	if err != nil {
		return nil, err
	}

	r.request, err = build(r.id, r.conn.LocalAddr())
	if err == nil {
		err = s.markPending(r)
	}
	if err != nil {
		s.release(r)
		return nil, err
	}
	return r, nil
}

// acquire takes a token from sem. It fails if the server goes down or is closed, or if ctx is done.
func (s *radiusServer) acquire(ctx context.Context, down <-chan struct{}, sem chan<- struct{}) error {
	select {
	case sem <- struct{}{}:
		return nil
	case <-down:
		return s.downError()
	case <-s.done:
		return errClosed
	case <-ctx.Done():
		return errBusy
	}
}

// allocateID reserves an Identifier, opening a new connection if none is free.
func (s *radiusServer) allocateID(ctx context.Context, down <-chan struct{}) (*pendingRequest, error) {
	for {
		if r := s.takeFreeID(); r != nil {
			return r, nil
		}
		if err := s.acquire(ctx, down, s.dialing); err != nil {
			return nil, err
		}

		r := s.takeFreeID() // another goroutine may just have opened a connection
		var err error
		if r == nil {
			err = s.addConn(ctx)
		}

		<-s.dialing
		if r != nil || err != nil {
			return r, err
		}
	}
}

// takeFreeID reserves an Identifier on any open connection. It returns nil if none is free.
func (s *radiusServer) takeFreeID() *pendingRequest {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.conns) == 0 {
		return nil
	}

	first := rand.IntN(len(s.conns))
	for i := range s.conns {
		conn := s.conns[(first+i)%len(s.conns)]
		if len(conn.freeIDs) == 0 {
			continue
		}
		r := &pendingRequest{serverConn: conn, id: conn.freeIDs[0], done: make(chan exchangeResult, 1)}
		conn.freeIDs = conn.freeIDs[1:]
		return r
	}
	return nil
}

// addConn opens a new connection to the server and starts its readLoop.
func (s *radiusServer) addConn(ctx context.Context) error {
	conn, err := s.dial(ctx)
	if err != nil {
		if !errors.Is(err, context.Canceled) { // cancellation by the client is not a server failure
			s.markDown(err)
		}
		return err
	}

	c := newServerConn(conn, s.stream)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		conn.Close()
		return errClosed
	}

	c.extendIdleDeadline()
	s.conns = append(s.conns, c)
	s.wg.Go(func() { s.readLoop(c) })
	return nil
}

// markPending registers r so that readLoop can deliver its response. It fails if the connection is closed.
func (s *radiusServer) markPending(r *pendingRequest) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.closed {
		return errConnClosed
	}
	r.pending[r.id] = r
	return nil
}

// release unregisters r and frees its Identifier.
func (s *radiusServer) release(r *pendingRequest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r.pending[r.id] = nil
	r.freeIDs = append(r.freeIDs, r.id)
}

// send writes the request to its connection. On a UDP socket, a write may fail with the ICMP error of an earlier
// datagram without sending anything, so such a write is retried once.
func (s *radiusServer) send(ctx context.Context, r *pendingRequest) error {
	r.extendIdleDeadline()
	if deadline, ok := ctx.Deadline(); ok && s.stream {
		r.conn.SetWriteDeadline(deadline)
	}

	_, err := r.conn.Write(r.request.wire)
	if err != nil && isUnreachable(err) && !s.stream {
		_, err = r.conn.Write(r.request.wire)
	}

	switch {
	case err == nil:
		return nil
	case s.stream:
		s.closeConn(r.serverConn, err)
		return fmt.Errorf("%w: %w", errConnClosed, err)
	case isUnreachable(err):
		s.handleUnreachable(r.serverConn, err)
	}
	return err
}

// goBackground runs do in a goroutine that close waits for. It does nothing if the server is closed.
func (s *radiusServer) goBackground(do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		s.wg.Go(do)
	}
}

// close aborts pending requests, closes all connections and waits for the server's goroutines to exit.
func (s *radiusServer) close() {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return
	}
	s.closed = true
	close(s.done)
	for _, conn := range s.conns {
		conn.conn.Close()
	}
	s.mu.Unlock()
	s.wg.Wait()
}

// downSignal returns a channel that is closed when the server is marked down. If the server is already down, it returns
// nil, because the request is then a probe and must not be aborted.
func (s *radiusServer) downSignal() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.alive() {
		return nil
	}
	return s.down
}

// downError returns the error for a request that failed because the server is marked down.
func (s *radiusServer) downError() error {
	cause := s.health.Failure()
	if cause == nil { // the server has recovered in the meantime
		return errors.New("server was marked down during the request")
	}
	return fmt.Errorf("server is marked down: %w", cause)
}

// markDown marks the server as down and aborts its pending requests.
func (s *radiusServer) markDown(cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.alive() {
		s.lastProbe = time.Time{}
		close(s.down)
	}
	s.health.Fail(cause)
}

// recordResponse records a valid response and marks the server as up.
func (s *radiusServer) recordResponse(signed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastResponse = time.Now()
	s.hasSigned = s.hasSigned || signed
	if !s.alive() {
		s.health.Recover()
		s.down = make(chan struct{})
	}
}

// handleTimeout returns the error for a request that timed out. It marks the server down if the request waited long
// enough and no other response arrived in that time.
func (s *radiusServer) handleTimeout(r *pendingRequest, since time.Time, timeout time.Duration) error {
	s.mu.Lock()
	err := fmt.Errorf("no response within %v", timeout.Round(time.Millisecond))
	if r.discarded > 0 {
		err = fmt.Errorf("%w; discarded %d invalid packets, the last one with: %w", err, r.discarded, r.lastDiscardErr)
	}

	lastResponse := s.lastResponse
	s.mu.Unlock()
	if lastResponse.After(since) || time.Since(since) < timeout/silenceDivisor {
		return err
	}

	s.markDown(err)
	if s.stream { // the connection may be half-open
		s.closeConn(r.serverConn, err)
	}
	return err
}

// probeDue reports whether the server is down and due for a probe, and if so, records that one is starting.
func (s *radiusServer) probeDue(now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.alive() || now.Sub(s.lastProbe) < probeInterval {
		return false
	}
	s.lastProbe = now
	return true
}

func (s *radiusServer) alive() bool { return s.health.Failure() == nil }

// requiresMessageAuthenticator reports whether unsigned responses must be discarded.
func (s *radiusServer) requiresMessageAuthenticator() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.signing == signingRequired || (s.signing == signingAuto && s.hasSigned)
}

// probeInBackground probes a server that is down while another server handles the login. Any valid response, even a
// reject, marks the server as up.
func (s *radiusServer) probeInBackground(login requestBuilder) {
	if s.useStatusServer {
		login = s.statusRequest
	}
	s.goBackground(func() { s.roundTrip(context.Background(), probeTimeout, login) })
}

func (s *radiusServer) probe(ctx context.Context, timeout time.Duration) error {
	switch {
	case s.useStatusServer:
		_, _, err := s.roundTrip(ctx, timeout, s.statusRequest)
		return err
	case s.alive():
		return nil
	}
	return s.downError()
}

// statusRequest is the requestBuilder for Status-Server requests.
func (s *radiusServer) statusRequest(id byte, local net.Addr) (*request, error) {
	return newStatusRequest(id, s.secret, local)
}
