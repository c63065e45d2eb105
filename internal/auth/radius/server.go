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
	initialRetransmitTimeout = time.Second // for an answer, before the request is sent again
	probeInterval            = time.Second // a dead server is given a chance
	probeTimeout             = time.Second // how long it has then, beside a login that another server answers
	silenceDivisor           = 2           // a server must have been silent for this part of a request's time to be dead

	maxBurst    = 64                    // unanswered requests that a server has just got: its socket holds few more
	burstWindow = 50 * time.Millisecond // after which a request is not new to it any more
)

// radiusServer is one RADIUS server: its lines, and whether it is alive.
//
// It is dead from the moment that nobody listens there, or that it let a request go without an answer and
// answered no other one meanwhile; requests that wait for it then move on. Each second one request is a chance
// for it to be alive again.
type radiusServer struct {
	addr            string
	health          *auth.ServerHealth // dead while there is a failure; changes under mu
	dial            func(ctx context.Context) (net.Conn, error)
	stream          bool // what is sent arrives, or the line ends: nothing is sent twice
	secret          []byte
	signing         signingPolicy
	retries         int  // times that a request is sent again
	useStatusServer bool // it answers Status-Server, and is asked that way whether it is back

	slots   chan struct{} // one for each request on its way
	burst   chan struct{} // one for each that was sent just now and is not answered yet
	dialing chan struct{} // one for who opens a line

	mu           sync.Mutex
	conns        []*serverConn
	down         chan struct{} // closed while the server is dead
	lastResponse time.Time     // the last answer
	lastProbe    time.Time     // the last chance
	hasSigned    bool          // it has sent a Message-Authenticator once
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
	errClosed = errors.New("it is asked no more")
	errBusy   = errors.New("too many requests wait for it")
)

// requestBuilder makes the request that goes under an identifier from a local address.
type requestBuilder func(id byte, local net.Addr) (*request, error)

// roundTrip sends a request and gives the answer, or why there is none after the time it has.
func (s *radiusServer) roundTrip(ctx context.Context, timeout time.Duration, build requestBuilder) (*pendingRequest, response, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	start := time.Now()
	c, a, err := s.exchange(ctx, build)
	if errors.Is(err, errConnClosed) { // it may have been idle too long for the server; the next one is new
		c, a, err = s.exchange(ctx, build)
	}
	if c != nil && errors.Is(err, context.DeadlineExceeded) {
		err = s.handleTimeout(c, start, timeout)
	}
	return c, a, err
}

// exchange is one request on one line, until the deadline of ctx. The call is nil when nothing was sent.
func (s *radiusServer) exchange(ctx context.Context, build requestBuilder) (*pendingRequest, response, error) {
	down := s.downSignal()
	release, err := s.admit(ctx, down)
	if err != nil {
		return nil, response{}, err
	}
	defer release()
	c, err := s.register(ctx, down, build)
	if err != nil {
		return nil, response{}, err
	}
	defer s.release(c)
	end, _ := ctx.Deadline()
	for _, wait := range retransmitTimeouts(time.Until(end), s.retransmissions()) {
		if err := s.send(ctx, c); err != nil {
			return c, response{}, err
		}
		timer := time.NewTimer(wait)
		select {
		case o := <-c.done:
			timer.Stop()
			return c, o.response, o.err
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
		return c, response{}, err
	}
	return c, response{}, context.DeadlineExceeded
}

func (s *radiusServer) retransmissions() int {
	if s.stream {
		return 0
	}
	return s.retries
}

// retransmitTimeouts are the times between sending a request and sending it again, and at last giving up: each twice as long
// as the one before, the first at most a second, give or take a tenth, so that not all come at once.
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

// admit waits until the server can take one more request. A crowd is let in as fast as it is answered: sent at once, most of it
// would be lost at the server's socket, and all the answers that come together would hold up whatever else this node does.
// Where each answer takes long, as with a question to the user's telephone, many still wait at a time.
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

// register gives a request its place on a line.
func (s *radiusServer) register(ctx context.Context, down <-chan struct{}, build requestBuilder) (*pendingRequest, error) {
	c, err := s.allocateID(ctx, down)
	if err != nil {
		return nil, err
	}
	if c.request, err = build(c.id, c.conn.LocalAddr()); err == nil {
		err = s.markPending(c)
	}
	if err != nil {
		s.release(c)
		return nil, err
	}
	return c, nil
}

// acquire waits until there is room for one more.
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

// allocateID takes an identifier, of a new line if it must.
func (s *radiusServer) allocateID(ctx context.Context, down <-chan struct{}) (*pendingRequest, error) {
	for {
		if c := s.takeFreeID(); c != nil {
			return c, nil
		}
		if err := s.acquire(ctx, down, s.dialing); err != nil {
			return nil, err
		}
		c := s.takeFreeID() // who dialled before may have opened one
		var err error
		if c == nil {
			err = s.addConn(ctx)
		}
		<-s.dialing
		if c != nil || err != nil {
			return c, err
		}
	}
}

// takeFreeID takes a free identifier of any line; nil if there is none.
func (s *radiusServer) takeFreeID() *pendingRequest {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.conns) == 0 {
		return nil
	}
	first := rand.IntN(len(s.conns))
	for i := range s.conns {
		l := s.conns[(first+i)%len(s.conns)]
		if len(l.freeIDs) == 0 {
			continue
		}
		c := &pendingRequest{serverConn: l, id: l.freeIDs[0], done: make(chan exchangeResult, 1)}
		l.freeIDs = l.freeIDs[1:]
		return c
	}
	return nil
}

// addConn opens a line.
func (s *radiusServer) addConn(ctx context.Context) error {
	conn, err := s.dial(ctx)
	if err != nil {
		if !errors.Is(err, context.Canceled) { // that is the client's doing
			s.markDown(err)
		}
		return err
	}
	l := newServerConn(conn, s.stream)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		conn.Close()
		return errClosed
	}
	l.extendIdleDeadline()
	s.conns = append(s.conns, l)
	s.wg.Go(func() { s.readLoop(l) })
	return nil
}

// markPending lets answers to c find it.
func (s *radiusServer) markPending(c *pendingRequest) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.closed {
		return errConnClosed
	}
	c.pending[c.id] = c
	return nil
}

// release gives back what open took.
func (s *radiusServer) release(c *pendingRequest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c.pending[c.id] = nil
	c.freeIDs = append(c.freeIDs, c.id)
}

// send puts the request on its way. What the network says of an earlier datagram comes with the next: that one
// was not sent.
func (s *radiusServer) send(ctx context.Context, c *pendingRequest) error {
	c.extendIdleDeadline()
	if deadline, ok := ctx.Deadline(); ok && s.stream {
		c.conn.SetWriteDeadline(deadline)
	}
	_, err := c.conn.Write(c.request.wire)
	if err != nil && isUnreachable(err) && !s.stream {
		_, err = c.conn.Write(c.request.wire)
	}
	switch {
	case err == nil:
		return nil
	case s.stream:
		s.closeConn(c.serverConn, err)
		return fmt.Errorf("%w: %w", errConnClosed, err)
	case isUnreachable(err):
		s.handleUnreachable(c.serverConn, err)
	}
	return err
}

// goBackground does something beside what is asked; close waits for it.
func (s *radiusServer) goBackground(do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		s.wg.Go(do)
	}
}

// close ends everything, and returns when it has ended.
func (s *radiusServer) close() {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return
	}
	s.closed = true
	close(s.done)
	for _, l := range s.conns {
		l.conn.Close()
	}
	s.mu.Unlock()
	s.wg.Wait()
}

// downSignal is closed when the server dies. It never is if it is dead: then this is its chance.
func (s *radiusServer) downSignal() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.alive() {
		return nil
	}
	return s.down
}

// downError is why the server is dead.
func (s *radiusServer) downError() error {
	cause := s.health.Failure()
	if cause == nil { // it is back already
		return errors.New("it was taken for dead")
	}
	return fmt.Errorf("it is taken for dead: %w", cause)
}

// markDown says that the server is dead.
func (s *radiusServer) markDown(cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.alive() {
		s.lastProbe = time.Time{}
		close(s.down)
	}
	s.health.Fail(cause)
}

// recordResponse says that the server is alive.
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

// handleTimeout is what becomes of a server that did not answer c.
func (s *radiusServer) handleTimeout(c *pendingRequest, since time.Time, timeout time.Duration) error {
	s.mu.Lock()
	err := fmt.Errorf("no answer in %v", timeout.Round(time.Millisecond))
	if c.discarded > 0 {
		err = fmt.Errorf("%w; %d packets were refused, the last because %w", err, c.discarded, c.lastDiscardErr)
	}
	lastResponse := s.lastResponse
	s.mu.Unlock()
	if lastResponse.After(since) || time.Since(since) < timeout/silenceDivisor {
		return err
	}
	s.markDown(err)
	if s.stream { // it may lead nowhere
		s.closeConn(c.serverConn, err)
	}
	return err
}

// probeDue says whether a dead server may be asked now; an alive one needs none.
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

// requiresMessageAuthenticator says whether an answer must have a Message-Authenticator.
func (s *radiusServer) requiresMessageAuthenticator() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.signing == signingRequired || s.signing == signingAuto && s.hasSigned
}

// probeInBackground gives a dead server its chance, beside a login that another one answers. An answer, whatever it says,
// makes it alive.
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

// statusRequest is a maker.
func (s *radiusServer) statusRequest(id byte, local net.Addr) (*request, error) {
	return newStatusRequest(id, s.secret, local)
}
