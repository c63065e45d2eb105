package radius

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	codec "layeh.com/radius"
	"layeh.com/radius/rfc2865"

	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/router"
)

// Menu is what rules can name.
func Menu(s *auth.Stack) router.Menu { return s.Menu(map[string]auth.Build{"radius": build}) }

func build(args string, s *router.Scope) (auth.Authenticator, error) {
	b, notices, err := newBackend(args)
	if err != nil {
		return nil, err
	}
	for _, n := range notices {
		s.Notice("%s: %s", s.Action, n)
	}
	return b, nil
}

// Backend is the servers of one rule, which know the same users: the first one that is alive is asked. It serves
// many requests at once.
type Backend struct {
	auth.Common
	ruleOptions
	servers []*radiusServer
}

// Scheme implements auth.Authenticator.
func (b *Backend) Scheme() string { return "Basic" }

// Challenge implements auth.Authenticator.
func (b *Backend) Challenge() string {
	return auth.BasicChallenge(b.realm)
}

// Authenticate implements auth.Authenticator. An Access-Challenge is a Reject: a browser cannot answer it. No
// attribute of an answer is ever part of Reason.
func (b *Backend) Authenticate(ctx context.Context, c auth.Credentials) auth.Result {
	if reason := b.protocol.rejectReason(c.User, c.Password); reason != "" {
		return auth.Result{Reason: reason}
	}
	q, a, err := b.sendWithFailover(ctx, func(s *radiusServer) requestBuilder {
		return func(id byte, local net.Addr) (*request, error) { return b.newAccessRequest(c, id, s.secret, local) }
	})
	switch {
	case err != nil:
		return auth.Result{Outcome: auth.Unavailable, Reason: err.Error()}
	case a.Code == codec.CodeAccessReject:
		return auth.Result{Reason: "the server refuses"}
	case a.Code != codec.CodeAccessAccept:
		return auth.Result{Reason: "the server has a further question (Access-Challenge)"}
	}
	if q.verifyServer != nil {
		if err := q.verifyServer(a.Packet); err != nil {
			return auth.Result{Outcome: auth.Unavailable, Reason: err.Error()}
		}
	}
	return b.acceptResult(c.User, a)
}

// newAccessRequest is the Access-Request.
func (b *Backend) newAccessRequest(c auth.Credentials, id byte, secret []byte, local net.Addr) (*request, error) {
	p := newPacket(codec.CodeAccessRequest, id, secret)
	if err := addAttribute(p, rfc2865.UserName_Type, []byte(c.User)); err != nil {
		return nil, err
	}
	verifyServer, err := b.protocol.addCredentials(p, c.User, c.Password)
	if err != nil {
		return nil, err
	}
	if err := b.addNASAttributes(p, c.Remote, local); err != nil {
		return nil, err
	}
	wire, err := sign(p)
	return &request{wire: wire, secret: secret, verifyServer: verifyServer}, err
}

// acceptResult is what an Access-Accept says of the user.
func (b *Backend) acceptResult(user string, a response) auth.Result {
	r := auth.Result{Outcome: auth.Accept, User: user}
	if names := a.values(rfc2865.UserName_Type); len(names) == 1 && isValidName(names[0]) {
		r.User = names[0]
	}
	for _, t := range b.groups {
		for _, group := range a.values(t) {
			if isValidName(group) && !strings.Contains(group, ",") {
				r.Groups = append(r.Groups, group)
			}
		}
	}
	if seconds, err := rfc2865.SessionTimeout_Lookup(a.Packet); err == nil {
		r.Until = time.Now().Add(time.Duration(seconds) * time.Second)
	}
	return r
}

// sendWithFailover asks the servers that are alive one after the other, each for its share of the time, or gives those that
// are dead their chance.
func (b *Backend) sendWithFailover(ctx context.Context, login func(*radiusServer) requestBuilder) (*request, response, error) {
	end := time.Now().Add(b.timeLeft(ctx))
	servers, failures := b.candidates(login)
	for i, s := range servers {
		share := time.Until(end) / time.Duration(len(servers)-i)
		c, a, err := s.roundTrip(ctx, share, login(s))
		if err == nil {
			return c.request, a, nil
		}
		failures = append(failures, fmt.Sprintf("%s: %v", s.addr, err))
		if ctx.Err() != nil {
			break
		}
	}
	return nil, response{}, fmt.Errorf("radius: %s", strings.Join(failures, "; "))
}

// timeLeft ends before ctx does, so that there is time to say why.
func (b *Backend) timeLeft(ctx context.Context) time.Duration {
	left := b.Timeout
	if deadline, ok := ctx.Deadline(); ok {
		left = min(left, time.Until(deadline))
	}
	return left * 19 / 20
}

// candidates are the servers to ask: those that are alive, while dead ones have their chance beside; else the dead
// ones whose chance this is. why is what keeps out the others.
func (b *Backend) candidates(login func(*radiusServer) requestBuilder) (alive []*radiusServer, failures []string) {
	var probes []*radiusServer
	for _, s := range b.servers {
		switch {
		case s.alive():
			alive = append(alive, s)
		case s.probeDue(time.Now()):
			probes = append(probes, s)
		default:
			failures = append(failures, fmt.Sprintf("%s: %v", s.addr, s.downError()))
		}
	}
	if len(alive) == 0 {
		return probes, failures
	}
	for _, s := range probes {
		s.probeInBackground(login(s))
	}
	return alive, failures
}

// Probe says whether any of the servers is there: it asks those that know Status-Server, and believes of the
// others what the last logins showed.
func (b *Backend) Probe(ctx context.Context) error {
	var failures []string
	for _, s := range b.servers {
		err := s.probe(ctx, b.timeLeft(ctx))
		if err == nil {
			return nil
		}
		failures = append(failures, fmt.Sprintf("%s: %v", s.addr, err))
	}
	return fmt.Errorf("radius: %s", strings.Join(failures, "; "))
}

// Servers are those of the rule, in its order.
func (b *Backend) Servers() (all []*auth.ServerHealth) {
	for _, s := range b.servers {
		all = append(all, s.health)
	}
	return all
}

// Close ends what is asked, and returns when it has ended.
func (b *Backend) Close() error {
	var all sync.WaitGroup
	for _, s := range b.servers {
		all.Go(s.close)
	}
	all.Wait()
	return nil
}
