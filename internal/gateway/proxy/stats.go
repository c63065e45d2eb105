package proxy

import (
	"cmp"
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

// RetryStats counts, since startup, the requests that were retried on another upstream.
type RetryStats struct {
	Retried uint64 // total of the counters below

	ConnectFailures, Timeouts, BadResponses uint64 // retries after a failed connection, a timeout, and an invalid or missing response
}

// Stats returns the current retry counters. It is safe for concurrent use.
func (p *Proxy) Stats() RetryStats {
	counters := &p.retried
	s := RetryStats{ConnectFailures: counters.connectFailures.Load(), Timeouts: counters.timeouts.Load(), BadResponses: counters.badResponses.Load()}
	s.Retried = s.ConnectFailures + s.Timeouts + s.BadResponses
	return s
}

// UpstreamStatus is the health and the request counters of one configured upstream.
type UpstreamStatus struct {
	Address           string
	Up                bool // false if it failed within the last two seconds, or is unreachable
	LastFailed        bool // the latest request to it failed, however long ago
	Responses, Failed uint64
}

// upstreamCounters holds the live counters behind an UpstreamStatus.
type upstreamCounters struct {
	responses, failed  atomic.Uint64
	responsesAtFailure atomic.Uint64       // responses, as of the latest failure
	observeLatency     func(time.Duration) // latency callback, or nil

	name atomic.Pointer[hostName] // set once a Group expands the upstream
}

// upstreamSet holds the counters of upstreams by address.
type upstreamSet map[string]*upstreamCounters

func (p *Proxy) counters() upstreamSet { return *p.published.Load() }

// StageUpstreams begins a new set of configured upstreams, to which new groups and actions add theirs.
func (p *Proxy) StageUpstreams() { p.staged = upstreamSet{} }

// PublishUpstreams replaces the configured upstreams with the staged ones. It ends the outages that include a removed one,
// and forgets that a removed one was unreachable.
func (p *Proxy) PublishUpstreams() {
	set := p.staged
	old := p.published.Swap(&set)
	signal(p.namesPublished)
	p.endOutages(func(_ string, o outage) bool { return !set.hasAll(o.addrs) })
	p.forgetUnreachable(func(to endpoint) bool { return (*old)[to.addr] != nil && set[to.addr] == nil })
}

func (s upstreamSet) hasAll(addrs []string) bool {
	return !slices.ContainsFunc(addrs, func(addr string) bool { return s[addr] == nil })
}

// ObserveLatency calls observer once for each staged upstream. The function that observer returns receives the latency
// of each response, measured from dialing to the end of the headers. An upstream keeps its first function, which must be
// set before it serves a request.
func (p *Proxy) ObserveLatency(observer func(addr string) func(took time.Duration)) {
	for addr, u := range p.staged {
		observe := observer(addr)
		if u.observeLatency == nil {
			u.observeLatency = observe
		}
	}
}

// recordLatency reports the time since start to the upstream's latency callback. It is called when the response headers
// have arrived.
func (p *Proxy) recordLatency(addr string, start time.Time) {
	if u := p.counters()[addr]; u != nil && u.observeLatency != nil {
		u.observeLatency(time.Since(start))
	}
}

// register adds an upstream to the staged set, with the counters that it already has. Addresses that come from requests
// are not tracked.
func (p *Proxy) register(addr string) {
	p.staged[addr] = cmp.Or(p.staged[addr], p.counters()[addr], new(upstreamCounters))
}

// recordResult counts a response or a failure of the upstream at addr, and returns err. Failures caused by the client
// or by a full spool are not counted.
func (p *Proxy) recordResult(r *router.Request, addr string, err error) error {
	u := p.counters()[addr]
	_, blameless := errors.AsType[blamelessError](err)
	switch e, ok := errors.AsType[*router.StatusError](err); {
	case u == nil, blameless, errors.Is(err, spool.ErrFull):
	case err == nil:
		u.responses.Add(1)
	case spool.UploadError(r) != nil:
	case ok && e.Status >= http.StatusInternalServerError && !errors.Is(r.Context().Err(), context.Canceled):
		u.responsesAtFailure.Store(u.responses.Load())
		u.failed.Add(1)
	}
	return err
}

// Upstreams returns the status of the configured upstreams, sorted by address.
func (p *Proxy) Upstreams() []UpstreamStatus {
	var all []UpstreamStatus
	set := p.counters()
	for _, addr := range slices.Sorted(maps.Keys(set)) {
		u := set[addr]
		responses := u.responses.Load()
		failed := u.failed.Load()
		all = append(all, UpstreamStatus{
			Address:    addr,
			Up:         p.isUp(addr, u.name.Load()),
			LastFailed: failed > 0 && u.responsesAtFailure.Load() == responses,
			Responses:  responses,
			Failed:     failed,
		})
	}
	return all
}

// isUp reports whether the upstream at addr, or any address of its name, has not failed recently. name may be nil.
func (p *Proxy) isUp(addr string, name *hostName) bool {
	if name == nil || len(name.endpoints()) == 0 {
		return !p.isDown(addr)
	}
	return slices.ContainsFunc(name.endpoints(), func(e endpoint) bool { return !p.isDown(e.String()) })
}
