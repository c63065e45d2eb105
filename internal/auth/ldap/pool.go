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
	retryDelay  = 500 * time.Millisecond // a server that failed is left out for
	idleTimeout = time.Minute            // a pair of connections waits for the next login
)

// connPool gives each login a pair of connections to the first server that is well.
type connPool struct {
	servers []*ldapServer
	slots   chan struct{} // one for each pair in use
}

// withConns calls do with a pair, and with one to the next server when that fails. do returns an error only for what
// another server may do better; it is called again, then.
func (p *connPool) withConns(ctx context.Context, do func(*connPair) error) error {
	select {
	case p.slots <- struct{}{}:
		defer func() { <-p.slots }()
	case <-ctx.Done():
		return fmt.Errorf("all %d pairs of connections are in use: %w", cap(p.slots), ctx.Err())
	}
	var failures []string
	for i, s := range p.servers {
		err := s.attempt(ctx, timeoutPerServer(ctx, len(p.servers)-i), do)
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

// timeoutPerServer is how long one of so many servers may take, so that the others can still be asked.
func timeoutPerServer(ctx context.Context, servers int) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(serverTimeout, time.Until(deadline)/time.Duration(servers))
	}
	return serverTimeout
}

func (p *connPool) close() {
	for _, s := range p.servers {
		s.close()
	}
}

// connPair is what one login needs at a time. There are two connections because a bind changes who a connection is.
type connPair struct {
	search    *searchConn // is the action's account
	user      *bindConn   // is whoever logged in last
	idleSince time.Time
}

func (p *connPair) reusable() bool {
	return !p.search.IsClosing() && time.Since(p.idleSince) < idleTimeout
}

func (p *connPair) abort() {
	p.search.abort()
	p.user.abort()
}

func (p *connPair) close() {
	p.search.close()
	p.user.abort()
}

// ldapServer is one of the list, and what is known of its health.
type ldapServer struct {
	endpoint
	account   *serviceAccount
	health    *auth.ServerHealth // it is left out while there is a failure; changes under mu
	failAfter time.Duration      // what takes longer than this without an answer has failed

	mu      sync.Mutex
	idle    []*connPair
	retryAt time.Time // when a login may find out whether it is back
	probing bool      // one does
	closed  bool
}

// admit says why the server is left out now. Of the logins that come while it is, one at a time is sent there: it
// finds out whether the server is back, and the others need not wait for that. tries is true for that one, which leaves again.
func (s *ldapServer) admit() (isProbe bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	failure := s.health.Failure()
	switch {
	case failure == nil:
		return false, nil
	case s.probing || time.Now().Before(s.retryAt):
		return false, fmt.Errorf("left out for a moment, because of: %w", failure)
	}
	s.probing = true
	return true, nil
}

func (s *ldapServer) endProbe() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.probing = false
}

// attempt ends within limit, and remembers what it tells of the server.
func (s *ldapServer) attempt(ctx context.Context, limit time.Duration, do func(*connPair) error) error {
	isProbe, err := s.admit()
	if err != nil {
		return err
	}
	if isProbe {
		defer s.endProbe()
	}
	attempt, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	start := time.Now()
	err = s.runOnPair(attempt, do)
	switch {
	case err == nil:
		s.markUp()
		return nil
	case errors.Is(ctx.Err(), context.Canceled):
		return ctx.Err() // nobody wants to know any more: no fault of the server
	case attempt.Err() == nil:
		s.markDown(err)
		return err
	}
	took := time.Since(start)
	err = fmt.Errorf("no answer within %v", took.Round(time.Millisecond))
	if took >= s.failAfter { // a login that waited long for its turn leaves too little
		s.markDown(err)
	}
	return err
}

// runOnPair takes a pair that waits. If that is cut it makes a new one, once: servers close connections when they
// like.
func (s *ldapServer) runOnPair(ctx context.Context, do func(*connPair) error) error {
	if p := s.takeIdle(); p != nil {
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

func (s *ldapServer) connect(ctx context.Context) (*connPair, error) {
	search, err := s.dialSearchConn(ctx, s.account.bindFunc(ctx, s.host))
	if err != nil {
		return nil, err
	}
	user, err := s.dialBindConn(ctx)
	if err != nil {
		search.close()
		return nil, err
	}
	return &connPair{search: search, user: user}, nil
}

// use cuts the pair when ctx ends, and keeps it when all went well.
func (s *ldapServer) use(ctx context.Context, p *connPair, do func(*connPair) error) (err error) {
	stop := context.AfterFunc(ctx, p.abort)
	ok := false
	defer func() { // do may panic at what a server sends
		if stop() && ok {
			s.putIdle(p)
		} else {
			p.close()
		}
	}()
	err = do(p)
	ok = err == nil
	return err
}

func (s *ldapServer) takeIdle() *connPair {
	for {
		s.mu.Lock()
		last := len(s.idle) - 1
		if last < 0 {
			s.mu.Unlock()
			return nil
		}
		p := s.idle[last]
		s.idle = s.idle[:last]
		s.mu.Unlock()
		if p.reusable() {
			return p
		}
		p.close()
	}
}

// putIdle closes the oldest pair that waits if it has done so for too long: take comes to the newest only.
func (s *ldapServer) putIdle(p *connPair) {
	p.idleSince = time.Now()
	s.mu.Lock()
	var old *connPair
	switch {
	case s.closed:
		old = p
	case len(s.idle) > 0 && !s.idle[0].reusable():
		old, s.idle = s.idle[0], append(s.idle[1:], p)
	default:
		s.idle = append(s.idle, p)
	}
	s.mu.Unlock()
	if old != nil {
		old.close()
	}
}

func (s *ldapServer) markUp() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.health.Recover()
}

// markDown closes what waits, too: it is as old as what failed.
func (s *ldapServer) markDown(err error) {
	s.mu.Lock()
	old := s.idle
	s.health.Fail(err)
	s.retryAt, s.idle = time.Now().Add(retryDelay), nil
	s.mu.Unlock()
	for _, p := range old {
		p.close()
	}
}

func (s *ldapServer) close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	for p := s.takeIdle(); p != nil; p = s.takeIdle() {
		p.close()
	}
}
