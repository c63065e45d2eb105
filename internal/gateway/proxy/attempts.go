package proxy

import (
	"context"
	"slices"
)

// maxConnectTimeouts is how many connect timeouts a request spends on one group of upstreams before it prefers the fallback.
const maxConnectTimeouts = 2

// attemptQueue holds the candidates that one request has yet to try. The addresses of a host name can change meanwhile,
// for example during an upload.
type attemptQueue struct {
	proxy     *Proxy
	primary   *Group         // the group of the candidates that are not the fallback
	timeouts  map[*Group]int // connect timeouts of this request, by group
	rest      []Candidate
	tried     []endpoint
	delivered []*hostName // names of which one address may have received the request
	refilled  []*hostName // names whose new addresses have been added
}

// take removes and returns the next candidate; there must be one. It skips removed addresses, unless nothing else is left.
func (q *attemptQueue) take(ctx context.Context) Candidate {
	for {
		c := q.rest[0]
		q.rest = q.rest[1:]
		if c.to.check() == nil {
			return c
		}

		// The attempt on a name without an address fails, which counts against that upstream.
		q.refill(ctx, c)
		unresolved := c.to.ip == nil && !q.has(c.to.name)
		if unresolved || len(q.rest) == 0 {
			return c
		}
	}
}

// reorder puts the remaining candidates in the order of their expected delay, and has the unreachable ones probed.
//
// Unreachable candidates go last, even behind the fallback. Once a group has used up maxConnectTimeouts, its unreachable
// candidates are dropped, and its other candidates go behind the fallback.
func (q *attemptQueue) reorder() {
	unreachable := q.proxy.unreachableAmong(q.rest)
	if len(unreachable) == 0 && len(q.timeouts) == 0 {
		return
	}

	var preferred, deferred, last []Candidate
	for _, c := range q.rest {
		exhausted := q.timeouts[c.group] >= maxConnectTimeouts
		switch {
		case unreachable[c.to] && exhausted:
			q.tried = append(q.tried, c.to) // keeps refill from adding it again
		case unreachable[c.to]:
			last = append(last, c)
		case exhausted:
			deferred = append(deferred, c)
		default:
			preferred = append(preferred, c)
		}
	}

	wantsFallback := len(preferred) == 0 || preferred[0].group != q.primary
	for _, c := range q.rest {
		if unreachable[c.to] && (c.group == q.primary || wantsFallback) {
			q.proxy.markWanted(c.to)
		}
	}

	q.rest = slices.Concat(preferred, deferred, last)
}

// failed records a failed attempt. A request is delivered to at most two addresses of a name, because it may be what
// crashes them.
func (q *attemptQueue) failed(ctx context.Context, c Candidate, failure noResponseError) {
	if failure.connectTimeout {
		if q.timeouts == nil {
			q.timeouts = map[*Group]int{}
		}
		q.timeouts[c.group]++
	}

	name := c.to.name
	if name == nil {
		return
	}

	q.tried = append(q.tried, c.to)
	switch {
	case !failure.delivered:
		q.refill(ctx, c)
	case slices.Contains(q.delivered, name):
		q.rest = slices.DeleteFunc(slices.Clone(q.rest), func(other Candidate) bool { return other.to.name == name })
	default:
		q.delivered = append(q.delivered, name)
	}
}

func (q *attemptQueue) has(name *hostName) bool {
	return slices.ContainsFunc(q.rest, func(c Candidate) bool { return c.to.name == name })
}

// refill puts the new addresses of a name first, if c was its last candidate. If none is known, it has the name looked up.
// It does so once per name, so that the request ends even if each lookup has other addresses.
func (q *attemptQueue) refill(ctx context.Context, c Candidate) {
	name := c.to.name
	if q.has(name) || slices.Contains(q.refilled, name) {
		return
	}
	q.refilled = append(q.refilled, name)

	isNew := func(e endpoint) bool { return e.name == name && e.ip != nil && !slices.Contains(q.tried, e) }
	if !slices.ContainsFunc(name.endpoints(), isNew) {
		q.proxy.demandLookup(ctx, name)
	}
	if !slices.ContainsFunc(name.endpoints(), isNew) {
		return // without using up a turn of the group
	}

	added := slices.DeleteFunc(c.group.Candidates(), func(other Candidate) bool { return !isNew(other.to) })
	q.rest = append(added, q.rest...)
}
