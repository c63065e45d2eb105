package proxy

import (
	"context"
	"slices"
)

// attemptQueue holds the candidates that one request has yet to try. The addresses of a host name can change meanwhile,
// for example during an upload.
type attemptQueue struct {
	proxy     *Proxy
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

// failed records a failed attempt. A request is delivered to at most two addresses of a name, because it may be what
// crashes them.
func (q *attemptQueue) failed(ctx context.Context, c Candidate, delivered bool) {
	name := c.to.name
	if name == nil {
		return
	}

	q.tried = append(q.tried, c.to)
	switch {
	case !delivered:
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
