package proxy

import (
	"errors"
	"net/http"
	"slices"
	"sync/atomic"

	"github.com/cohortd/cohort/internal/gateway/relay"
	"github.com/cohortd/cohort/internal/gateway/spool"
	"github.com/cohortd/cohort/router"
)

// unanswered says that a backend has not begun to answer, so that another one may.
type unanswered struct {
	error
	asked bool // it may have seen the request, and done something
}

func (u unanswered) Unwrap() error { return u.error }

// unanswered is why a backend gave no answer. It is asked last for a while.
func (p *Proxy) unanswered(r *router.Request, addr string, err error, asked bool) error {
	err = relay.UpstreamError(r.Context(), addr, err)
	if e, ok := errors.AsType[*router.Error](err); ok && e.Status >= http.StatusInternalServerError && r.Context().Err() == nil {
		p.failed(addr) // else it is the client's fault
	}
	return unanswered{err, asked}
}

// stop is a server that a request may be passed on to.
type Candidate struct {
	group *Group
	addr  string
}

// serve passes the request on to the next address, and to another one where the first does not answer.
func (t *Group) Serve(r *router.Request) { t.peers.Serve(r, t.Candidates()) }

// serve passes the request on to the first server, and to another one where that does not answer.
func (p *Proxy) Serve(r *router.Request, stops []Candidate) {
	var body *spool.Payload
	var err error
	if len(stops) > 1 {
		if body, err = stops[0].group.keep(r); err != nil {
			r.Abort(err)
			return
		}
		if body != nil {
			defer body.Close()
		}
	}
	for i, s := range stops {
		body.Rewind(r)
		if err = p.tally(r, s.addr, s.group.ask(r, s.addr)); err == nil {
			return
		}
		if i == len(stops)-1 || !canRetry(body, r, err) {
			break
		}
		p.retried.count(err)
		p.warn("another server is asked", "err", err, "attempt", i+1, "next", stops[i+1].addr, "uri", r.HTTP.RequestURI)
	}
	r.Abort(err)
}

// retries are the times that another server was asked, by what was wrong with the one before.
type retries struct{ unreached, late, broken atomic.Uint64 }

func (n *retries) count(err error) {
	u, _ := errors.AsType[unanswered](err)
	e, ok := errors.AsType[*router.Error](err)
	switch {
	case !u.asked:
		n.unreached.Add(1)
	case ok && e.Status == http.StatusGatewayTimeout:
		n.late.Add(1)
	default:
		n.broken.Add(1)
	}
}

// stops is the addresses in turn, those last that did not answer a moment ago.
func (t *Group) Candidates() []Candidate {
	if len(t.addrs) == 1 {
		return []Candidate{{t, t.addrs[0]}}
	}
	first := int(t.turn.Add(1))
	all := make([]Candidate, len(t.addrs))
	for i := range all {
		all[i] = Candidate{t, t.addrs[(first+i)%len(t.addrs)]}
	}
	return t.peers.HealthyFirst(all)
}

func (t *Group) ask(r *router.Request, addr string) error {
	switch t.protocol {
	case protocolHTTP:
		return t.peers.askHTTP(r, addr, newHTTP, "", "")
	case protocolFCGI:
		return t.peers.askFCGI(r, addr)
	case protocolSCGI:
		return t.peers.askSCGI(r, addr)
	}
	return t.peers.askUWSGI(r, addr, t.m1, t.m2, "")
}

// idempotent are the methods that may be carried out twice (RFC 9110, 9.2.2).
var idempotent = []string{http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace, http.MethodPut, http.MethodDelete}

func isIdempotent(r *router.Request) bool {
	method, _ := r.Var("REQUEST_METHOD")
	return slices.Contains(idempotent, method)
}

// keep reads a body that may have to be sent more than once: all that are read to their end before any backend is asked.
// Others go to the backend as they come, and only to one that takes the connection; they are nil.
func (t *Group) keep(r *router.Request) (*spool.Payload, error) {
	if t.protocol == protocolHTTP {
		r.Bound(t.peers.harakiri, "http-harakiri") // which the body has to come in, too
		if err := t.peers.spool.Measure(r); err != nil {
			return nil, err
		}
	}
	length := r.HTTP.ContentLength
	if length > spool.MaxInMemory || length < 0 && t.protocol == protocolHTTP {
		return nil, nil
	}
	return t.peers.spool.Load(r)
}

// again says whether another backend may be asked after this error.
func canRetry(l *spool.Payload, r *router.Request, err error) bool {
	var u unanswered
	if !errors.As(err, &u) || r.Context().Err() != nil {
		return false
	}
	return !u.asked || l != nil && isIdempotent(r)
}

// upFirst puts servers last that did not answer a moment ago.
func (p *Proxy) HealthyFirst(all []Candidate) []Candidate {
	var up, down []Candidate
	for _, s := range all {
		if p.isDown(s.addr) {
			down = append(down, s)
		} else {
			up = append(up, s)
		}
	}
	return append(up, down...)
}

// UWSGICandidate returns a Candidate for an upstream that is not in the configuration and speaks the uwsgi protocol.
func (p *Proxy) UWSGICandidate(addr string, modifier1, modifier2 uint8) Candidate {
	return Candidate{&Group{peers: p, m1: modifier1, m2: modifier2}, addr}
}
