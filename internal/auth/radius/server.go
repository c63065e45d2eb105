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
	firstWait  = time.Second // for an answer, before the request is sent again
	tryEvery   = time.Second // a dead server is given a chance
	tryFor     = time.Second // how long it has then, beside a login that another server answers
	silentPart = 2           // a server must have been silent for this part of a request's time to be dead

	mostRecent = 64                    // unanswered requests that a server has just got: its socket holds few more
	recentFor  = 50 * time.Millisecond // after which a request is not new to it any more
)

// server is one RADIUS server: its lines, and whether it is alive.
//
// It is dead from the moment that nobody listens there, or that it let a request go without an answer and
// answered no other one meanwhile; requests that wait for it then move on. Each second one request is a chance
// for it to be alive again.
type server struct {
	addr    string
	health  *auth.Health // dead while there is a failure; changes under mu
	dial    func(ctx context.Context) (net.Conn, error)
	stream  bool // what is sent arrives, or the line ends: nothing is sent twice
	secret  []byte
	signing signing
	retries int  // times that a request is sent again
	status  bool // it answers Status-Server, and is asked that way whether it is back

	slots   chan struct{} // one for each request on its way
	recent  chan struct{} // one for each that was sent just now and is not answered yet
	dialing chan struct{} // one for who opens a line

	mu        sync.Mutex
	lines     []*line
	down      chan struct{} // closed while the server is dead
	heard     time.Time     // the last answer
	tried     time.Time     // the last chance
	signs     bool          // it has sent a Message-Authenticator once
	discarded map[error]int
	closed    bool

	gone chan struct{} // closed by close
	work sync.WaitGroup
}

func newServer(addr string) *server {
	return &server{
		addr:      addr,
		health:    &auth.Health{Address: addr},
		slots:     make(chan struct{}, mostLines*identifiers),
		recent:    make(chan struct{}, mostRecent),
		dialing:   make(chan struct{}, 1),
		down:      make(chan struct{}),
		discarded: map[error]int{},
		gone:      make(chan struct{}),
	}
}

var (
	errClosed = errors.New("it is asked no more")
	errBusy   = errors.New("too many requests wait for it")
)

// maker makes the request that goes under an identifier from a local address.
type maker func(id byte, local net.Addr) (*request, error)

// ask sends a request and gives the answer, or why there is none after the time it has.
func (s *server) ask(ctx context.Context, within time.Duration, build maker) (*call, answer, error) {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	start := time.Now()
	c, a, err := s.exchange(ctx, build)
	if errors.Is(err, errCut) { // it may have been idle too long for the server; the next one is new
		c, a, err = s.exchange(ctx, build)
	}
	if c != nil && errors.Is(err, context.DeadlineExceeded) {
		err = s.silent(c, start, within)
	}
	return c, a, err
}

// exchange is one request on one line, until the deadline of ctx. The call is nil when nothing was sent.
func (s *server) exchange(ctx context.Context, build maker) (*call, answer, error) {
	down := s.whileAlive()
	leave, err := s.enter(ctx, down)
	if err != nil {
		return nil, answer{}, err
	}
	defer leave()
	c, err := s.open(ctx, down, build)
	if err != nil {
		return nil, answer{}, err
	}
	defer s.release(c)
	end, _ := ctx.Deadline()
	for _, wait := range waits(time.Until(end), s.resends()) {
		if err := s.send(ctx, c); err != nil {
			return c, answer{}, err
		}
		again := time.NewTimer(wait)
		select {
		case o := <-c.done:
			again.Stop()
			return c, o.answer, o.err
		case <-again.C:
			continue
		case <-down:
			err = s.dying()
		case <-s.gone:
			err = errClosed
		case <-ctx.Done():
			err = ctx.Err()
		}
		again.Stop()
		return c, answer{}, err
	}
	return c, answer{}, context.DeadlineExceeded
}

func (s *server) resends() int {
	if s.stream {
		return 0
	}
	return s.retries
}

// waits are the times between sending a request and sending it again, and at last giving up: each twice as long
// as the one before, the first at most a second, give or take a tenth, so that not all come at once.
func waits(within time.Duration, resends int) []time.Duration {
	all := make([]time.Duration, 0, resends+1)
	within = max(within, 0)
	wait := min(firstWait, within/time.Duration(int64(1)<<(resends+1)-1))
	for range resends {
		w := wait - wait/10 + rand.N(wait/5+1)
		all = append(all, w)
		within -= w
		wait *= 2
	}
	return append(all, within)
}

// enter waits until the server can take one more request. A crowd is let in as fast as it is answered: sent at once, most of it
// would be lost at the server's socket, and all the answers that come together would hold up whatever else this node does.
// Where each answer takes long, as with a question to the user's telephone, many still wait at a time.
func (s *server) enter(ctx context.Context, down <-chan struct{}) (leave func(), err error) {
	if err := s.turn(ctx, down, s.slots); err != nil {
		return nil, err
	}
	if err := s.turn(ctx, down, s.recent); err != nil {
		<-s.slots
		return nil, err
	}
	age := time.AfterFunc(recentFor, func() { <-s.recent })
	return func() {
		if age.Stop() {
			<-s.recent
		}
		<-s.slots
	}, nil
}

// open gives a request its place on a line.
func (s *server) open(ctx context.Context, down <-chan struct{}, build maker) (*call, error) {
	c, err := s.place(ctx, down)
	if err != nil {
		return nil, err
	}
	if c.request, err = build(c.id, c.conn.LocalAddr()); err == nil {
		err = s.await(c)
	}
	if err != nil {
		s.release(c)
		return nil, err
	}
	return c, nil
}

// turn waits until there is room for one more.
func (s *server) turn(ctx context.Context, down <-chan struct{}, room chan<- struct{}) error {
	select {
	case room <- struct{}{}:
		return nil
	case <-down:
		return s.dying()
	case <-s.gone:
		return errClosed
	case <-ctx.Done():
		return errBusy
	}
}

// place takes an identifier, of a new line if it must.
func (s *server) place(ctx context.Context, down <-chan struct{}) (*call, error) {
	for {
		if c := s.take(); c != nil {
			return c, nil
		}
		if err := s.turn(ctx, down, s.dialing); err != nil {
			return nil, err
		}
		c := s.take() // who dialled before may have opened one
		var err error
		if c == nil {
			err = s.extend(ctx)
		}
		<-s.dialing
		if c != nil || err != nil {
			return c, err
		}
	}
}

// take takes a free identifier of any line; nil if there is none.
func (s *server) take() *call {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.lines) == 0 {
		return nil
	}
	first := rand.IntN(len(s.lines))
	for i := range s.lines {
		l := s.lines[(first+i)%len(s.lines)]
		if len(l.free) == 0 {
			continue
		}
		c := &call{line: l, id: l.free[0], done: make(chan outcome, 1)}
		l.free = l.free[1:]
		return c
	}
	return nil
}

// extend opens a line.
func (s *server) extend(ctx context.Context) error {
	conn, err := s.dial(ctx)
	if err != nil {
		if !errors.Is(err, context.Canceled) { // that is the client's doing
			s.fail(err)
		}
		return err
	}
	l := newLine(conn, s.stream)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		conn.Close()
		return errClosed
	}
	l.stir()
	s.lines = append(s.lines, l)
	s.work.Go(func() { s.listen(l) })
	return nil
}

// await lets answers to c find it.
func (s *server) await(c *call) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.cut {
		return errCut
	}
	c.waiting[c.id] = c
	return nil
}

// release gives back what open took.
func (s *server) release(c *call) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c.waiting[c.id] = nil
	c.free = append(c.free, c.id)
}

// send puts the request on its way. What the network says of an earlier datagram comes with the next: that one
// was not sent.
func (s *server) send(ctx context.Context, c *call) error {
	c.stir()
	if deadline, ok := ctx.Deadline(); ok && s.stream {
		c.conn.SetWriteDeadline(deadline)
	}
	_, err := c.conn.Write(c.request.wire)
	if err != nil && nobodyThere(err) && !s.stream {
		_, err = c.conn.Write(c.request.wire)
	}
	switch {
	case err == nil:
		return nil
	case s.stream:
		s.cut(c.line, err)
		return fmt.Errorf("%w: %w", errCut, err)
	case nobodyThere(err):
		s.turnedAway(c.line, err)
	}
	return err
}

// start does something beside what is asked; close waits for it.
func (s *server) start(do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		s.work.Go(do)
	}
}

// close ends everything, and returns when it has ended.
func (s *server) close() {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return
	}
	s.closed = true
	close(s.gone)
	for _, l := range s.lines {
		l.conn.Close()
	}
	s.mu.Unlock()
	s.work.Wait()
}

// whileAlive is closed when the server dies. It never is if it is dead: then this is its chance.
func (s *server) whileAlive() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.alive() {
		return nil
	}
	return s.down
}

// dying is why the server is dead.
func (s *server) dying() error {
	why := s.health.Failure()
	if why == nil { // it is back already
		return errors.New("it was taken for dead")
	}
	return fmt.Errorf("it is taken for dead: %w", why)
}

// fail says that the server is dead.
func (s *server) fail(why error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.alive() {
		s.tried = time.Time{}
		close(s.down)
	}
	s.health.Fail(why)
}

// hear says that the server is alive.
func (s *server) hear(signed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.heard = time.Now()
	s.signs = s.signs || signed
	if !s.alive() {
		s.health.Recover()
		s.down = make(chan struct{})
	}
}

// silent is what becomes of a server that did not answer c.
func (s *server) silent(c *call, since time.Time, within time.Duration) error {
	s.mu.Lock()
	err := fmt.Errorf("no answer in %v", within.Round(time.Millisecond))
	if c.refused > 0 {
		err = fmt.Errorf("%w; %d packets were refused, the last because %w", err, c.refused, c.why)
	}
	heard := s.heard
	s.mu.Unlock()
	if heard.After(since) || time.Since(since) < within/silentPart {
		return err
	}
	s.fail(err)
	if s.stream { // it may lead nowhere
		s.cut(c.line, err)
	}
	return err
}

// chance says whether a dead server may be asked now; an alive one needs none.
func (s *server) chance(now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.alive() || now.Sub(s.tried) < tryEvery {
		return false
	}
	s.tried = now
	return true
}

func (s *server) alive() bool { return s.health.Failure() == nil }

// needSigned says whether an answer must have a Message-Authenticator.
func (s *server) needSigned() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.signing == require || s.signing == auto && s.signs
}

// revive gives a dead server its chance, beside a login that another one answers. An answer, whatever it says,
// makes it alive.
func (s *server) revive(login maker) {
	if s.status {
		login = s.statusRequest
	}
	s.start(func() { s.ask(context.Background(), tryFor, login) })
}

func (s *server) probe(ctx context.Context, within time.Duration) error {
	switch {
	case s.status:
		_, _, err := s.ask(ctx, within, s.statusRequest)
		return err
	case s.alive():
		return nil
	}
	return s.dying()
}

// statusRequest is a maker.
func (s *server) statusRequest(id byte, local net.Addr) (*request, error) {
	return newStatus(id, s.secret, local)
}
