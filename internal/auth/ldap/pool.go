package ldap

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/cohortd/cohort/internal/auth"
)

const (
	rest     = 500 * time.Millisecond // a server that failed is left out for
	keepIdle = time.Minute            // a pair of connections waits for the next login
)

// pool gives each login a pair of connections to the first server that is well.
type pool struct {
	servers []*server
	slots   chan struct{} // one for each pair in use
}

// ask calls do with a pair, and with one to the next server when that fails. do returns an error only for what
// another server may do better; it is called again, then.
func (p *pool) ask(ctx context.Context, do func(*pair) error) error {
	select {
	case p.slots <- struct{}{}:
		defer func() { <-p.slots }()
	case <-ctx.Done():
		return fmt.Errorf("all %d pairs of connections are in use: %w", cap(p.slots), ctx.Err())
	}
	var failures []string
	for i, s := range p.servers {
		err := s.ask(ctx, share(ctx, len(p.servers)-i), do)
		if err == nil {
			return nil
		}
		failures = append(failures, s.url+": "+err.Error())
		if ctx.Err() != nil {
			break
		}
	}
	return errors.New(strings.Join(failures, "; "))
}

// share is how long one of so many servers may take, so that the others can still be asked.
func share(ctx context.Context, servers int) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(patience, time.Until(deadline)/time.Duration(servers))
	}
	return patience
}

func (p *pool) close() {
	for _, s := range p.servers {
		s.close()
	}
}

// pair is what one login needs at a time. There are two connections because a bind changes who a connection is.
type pair struct {
	search *link   // is the action's account
	user   *binder // is whoever logged in last
	idle   time.Time
}

func (p *pair) fresh() bool {
	return !p.search.IsClosing() && time.Since(p.idle) < keepIdle
}

func (p *pair) cut() {
	p.search.cut()
	p.user.cut()
}

func (p *pair) close() {
	p.search.close()
	p.user.cut()
}

// server is one of the list, and what is known of its health.
type server struct {
	endpoint
	account *account
	health  *auth.Health  // it is left out while there is a failure; changes under mu
	fair    time.Duration // what takes longer than this without an answer has failed

	mu      sync.Mutex
	waiting []*pair
	next    time.Time // when a login may find out whether it is back
	trying  bool      // one does
	closed  bool
}

// enter says why the server is left out now. Of the logins that come while it is, one at a time is sent there: it
// finds out whether the server is back, and the others need not wait for that. tries is true for that one, which leaves again.
func (s *server) enter() (tries bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	failure := s.health.Failure()
	switch {
	case failure == nil:
		return false, nil
	case s.trying || time.Now().Before(s.next):
		return false, fmt.Errorf("left out for a moment, because of: %w", failure)
	}
	s.trying = true
	return true, nil
}

func (s *server) leave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.trying = false
}

// ask ends within limit, and remembers what it tells of the server.
func (s *server) ask(ctx context.Context, limit time.Duration, do func(*pair) error) error {
	tries, err := s.enter()
	if err != nil {
		return err
	}
	if tries {
		defer s.leave()
	}
	attempt, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	begin := time.Now()
	err = s.try(attempt, do)
	switch {
	case err == nil:
		s.well()
		return nil
	case errors.Is(ctx.Err(), context.Canceled):
		return ctx.Err() // nobody wants to know any more: no fault of the server
	case attempt.Err() == nil:
		s.leaveOut(err)
		return err
	}
	took := time.Since(begin)
	err = fmt.Errorf("no answer within %v", took.Round(time.Millisecond))
	if took >= s.fair { // a login that waited long for its turn leaves too little
		s.leaveOut(err)
	}
	return err
}

// try takes a pair that waits. If that is cut it makes a new one, once: servers close connections when they
// like.
func (s *server) try(ctx context.Context, do func(*pair) error) error {
	if p := s.take(); p != nil {
		if err := s.use(ctx, p, do); err == nil || ctx.Err() != nil {
			return err
		}
	}
	p, err := s.connect(ctx)
	if err != nil {
		return err
	}
	return s.use(ctx, p, do)
}

func (s *server) connect(ctx context.Context) (*pair, error) {
	search, err := s.open(ctx, s.account.greet(ctx, s.host))
	if err != nil {
		return nil, err
	}
	user, err := s.binder(ctx)
	if err != nil {
		search.close()
		return nil, err
	}
	return &pair{search: search, user: user}, nil
}

// use cuts the pair when ctx ends, and keeps it when all went well.
func (s *server) use(ctx context.Context, p *pair, do func(*pair) error) (err error) {
	stop := context.AfterFunc(ctx, p.cut)
	well := false
	defer func() { // do may panic at what a server sends
		if stop() && well {
			s.keep(p)
		} else {
			p.close()
		}
	}()
	err = do(p)
	well = err == nil
	return err
}

func (s *server) take() *pair {
	for {
		s.mu.Lock()
		last := len(s.waiting) - 1
		if last < 0 {
			s.mu.Unlock()
			return nil
		}
		p := s.waiting[last]
		s.waiting = s.waiting[:last]
		s.mu.Unlock()
		if p.fresh() {
			return p
		}
		p.close()
	}
}

// keep closes the oldest pair that waits if it has done so for too long: take comes to the newest only.
func (s *server) keep(p *pair) {
	p.idle = time.Now()
	s.mu.Lock()
	var old *pair
	switch {
	case s.closed:
		old = p
	case len(s.waiting) > 0 && !s.waiting[0].fresh():
		old, s.waiting = s.waiting[0], append(s.waiting[1:], p)
	default:
		s.waiting = append(s.waiting, p)
	}
	s.mu.Unlock()
	if old != nil {
		old.close()
	}
}

func (s *server) well() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.health.Recover()
}

// leaveOut closes what waits, too: it is as old as what failed.
func (s *server) leaveOut(err error) {
	s.mu.Lock()
	old := s.waiting
	s.health.Fail(err)
	s.next, s.waiting = time.Now().Add(rest), nil
	s.mu.Unlock()
	for _, p := range old {
		p.close()
	}
}

func (s *server) close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	for p := s.take(); p != nil; p = s.take() {
		p.close()
	}
}
