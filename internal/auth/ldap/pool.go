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
	retryDelay  = 500 * time.Millisecond // how long a failed server is skipped
	idleTimeout = time.Minute            // how long an unused connection pair stays reusable
)

// connPool limits concurrent logins and gives each a connection pair to the first healthy server.
type connPool struct {
	servers []*ldapServer
	slots   chan struct{} // one token per pair in use
}

// withConns calls do with a connection pair, and fails over to the next server if do returns an error. do must return
// an error only if another server might succeed.
func (p *connPool) withConns(ctx context.Context, do func(*connPair) error) error {
	select {
	case p.slots <- struct{}{}:
		defer func() { <-p.slots }()
	case <-ctx.Done():
		return fmt.Errorf("all %d LDAP connection pairs are in use: %w", cap(p.slots), ctx.Err())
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

// timeoutPerServer divides the time until the deadline among the remaining servers, so that failover is still possible.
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

// connPair holds the two connections that one login uses. Two are needed because a bind changes the identity of its
// connection.
type connPair struct {
	search    *searchConn // bound as the service account
	user      *bindConn   // bound as the user that last logged in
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

// ldapServer holds the endpoint, health state and idle connections of one LDAP server.
type ldapServer struct {
	endpoint
	account   *serviceAccount
	health    *auth.ServerHealth // the server is skipped while it has a failure; updated under mu
	failAfter time.Duration      // a timeout marks the server down only if the attempt lasted this long

	mu      sync.Mutex
	idle    []*connPair
	retryAt time.Time // earliest time at which a login may probe a failed server
	probing bool      // a login is probing the server
	closed  bool
}

// admit returns an error if the server is marked down and must be skipped. Like a half-open circuit breaker, it lets
// one login at a time through as a probe, so that the others need not wait. isProbe is true for that login, which must
// call endProbe.
func (s *ldapServer) admit() (isProbe bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	failure := s.health.Failure()
	switch {
	case failure == nil:
		return false, nil
	case s.probing || time.Now().Before(s.retryAt):
		return false, fmt.Errorf("server skipped after a recent failure: %w", failure)
	}
	s.probing = true
	return true, nil
}

func (s *ldapServer) endProbe() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.probing = false
}

// attempt runs do on this server within limit and updates the server's health from the result.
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
		return ctx.Err() // the caller canceled; this is not a server failure
	case attempt.Err() == nil:
		s.markDown(err)
		return err
	}

	took := time.Since(start)
	err = fmt.Errorf("no response within %v", took.Round(time.Millisecond))
	if took >= s.failAfter { // a login that queued for long may have left the server too little time
		s.markDown(err)
	}
	return err
}

// runOnPair runs do on an idle connection pair if there is one. If that fails, it retries once on a new pair, because
// servers may close idle connections at any time.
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

// use runs do on p and aborts p if ctx is done first. It returns p to the idle list on success and closes it otherwise.
func (s *ldapServer) use(ctx context.Context, p *connPair, do func(*connPair) error) (err error) {
	stop := context.AfterFunc(ctx, p.abort)
	ok := false
	defer func() { // deferred because do may panic on malformed server data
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

// putIdle returns p to the idle list. It also closes the oldest idle pair if that has expired, because takeIdle works
// from the newest end and may never reach it.
func (s *ldapServer) putIdle(p *connPair) {
	p.idleSince = time.Now()
	s.mu.Lock()
	var old *connPair
	switch {
	case s.closed:
		old = p
	case len(s.idle) > 0 && !s.idle[0].reusable():
		old = s.idle[0]
		s.idle = append(s.idle[1:], p)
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

// markDown records a server failure and closes the idle connections, which are probably broken too.
func (s *ldapServer) markDown(err error) {
	s.mu.Lock()
	old := s.idle
	s.health.Fail(err)
	s.retryAt = time.Now().Add(retryDelay)
	s.idle = nil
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
