package proxy

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/internal/gateway/spool"
	"github.com/cohortd/cohort/router"
)

// BackendStats counts since the start.
type RetryStats struct {
	Retried uint64 // times that another server was asked, since one did not answer

	Unreached, Late, Broken uint64 // of these: there was no connection; no answer in time; none that made sense, or only an end
}

// Stats are the counters now.
func (p *Proxy) Stats() RetryStats {
	n := &p.retried
	s := RetryStats{Unreached: n.unreached.Load(), Late: n.late.Load(), Broken: n.broken.Load()}
	s.Retried = s.Unreached + s.Late + s.Broken
	return s
}

// Upstream is a server behind, as the ini names it.
type UpstreamStatus struct {
	Address          string
	Up               bool // it was not out of reach a moment ago
	Answered, Failed uint64
}

// upstream is Upstream while it is counted.
type upstream struct {
	answered, failed atomic.Uint64
	took             func(time.Duration) // nil: nobody wants to know
}

// Timed has every answer of the servers that the ini names timed, from the connection to its head: by gives, for an
// address, what is told. Nobody may be served yet.
func (p *Proxy) ObserveLatency(by func(addr string) func(took time.Duration)) {
	for addr, u := range p.known {
		u.took = by(addr)
	}
}

// answers takes note that the head of an answer is there.
func (p *Proxy) answers(addr string, began time.Time) {
	if u := p.known[addr]; u != nil && u.took != nil {
		u.took(time.Since(began))
	}
}

// know has the answers of a server counted. Nobody may be served yet: those whose names requests make up are not counted.
func (p *Proxy) know(addr string) {
	if p.known[addr] == nil {
		p.known[addr] = new(upstream)
	}
}

// tally counts what came of asking a server, unless the client is to blame.
func (p *Proxy) tally(r *router.Request, addr string, err error) error {
	u := p.known[addr]
	switch e, ok := errors.AsType[*router.Error](err); {
	case u == nil, errors.Is(err, spool.ErrFull):
	case err == nil:
		u.answered.Add(1)
	case ok && e.Status >= http.StatusInternalServerError && !errors.Is(r.Context().Err(), context.Canceled):
		u.failed.Add(1)
	}
	return err
}

// Upstreams are the servers that the ini names, by their addresses.
func (p *Proxy) Upstreams() []UpstreamStatus {
	var all []UpstreamStatus
	for _, addr := range slices.Sorted(maps.Keys(p.known)) {
		u := p.known[addr]
		all = append(all, UpstreamStatus{addr, !p.isDown(addr), u.answered.Load(), u.failed.Load()})
	}
	return all
}
