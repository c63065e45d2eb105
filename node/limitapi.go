package node

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/forwarded"
	"github.com/cohortd/cohort/internal/limiter"
)

// limitAPI adapts the limiter to the admin API (api.Limiter).
type limitAPI struct {
	limiter *limiter.Limiter
	proxies forwarded.Proxies
	self    limiter.Peer
}

// Limiter implements api.Node.
func (a adminAPI) Limiter() api.Limiter {
	return limitAPI{a.n.limiter, a.n.cfg.Router.TrustedProxies, limiter.Peer{ID: a.n.id.ID, Name: a.n.cfg.Node}}
}

func (a limitAPI) List() []api.Limit {
	out := []api.Limit{}
	for _, s := range a.limiter.List() {
		out = append(out, api.Limit{
			Name: s.Name, Definition: s.Definition, Rates: append([]string{}, s.Rates...), Concurrency: s.Concurrency, Key: s.Key,
			Mode: s.Mode, Unavailable: s.Unavailable, Keys: s.Keys, MaxKeys: s.MaxKeys, Evictions: s.Evictions,
			Allowed: s.Allowed, Refused: s.Refused, RefusedFromMemory: s.RefusedFromMemory, ShadowRefused: s.ShadowRefused,
			Exempt: s.Exempt, Fallbacks: s.Fallbacks, Errors: s.Errors, Fallback: s.Fallback, Differs: s.Differs, Error: s.Error,
		})
	}
	return out
}

func (a limitAPI) Counts(ctx context.Context) api.LimitCounts {
	nodes, counts := a.limiter.PeerCounts(ctx)
	nodes, counts = append(nodes, a.self), append(counts, a.limiter.LocalCounts())
	out := api.LimitCounts{Unreachable: []string{}}
	for i, node := range nodes {
		if counts[i] == nil {
			out.Unreachable = append(out.Unreachable, node.Name)
			continue
		}
		limits := []api.LimitCount{}
		for _, c := range counts[i] {
			limits = append(limits, api.LimitCount{Name: c.Limit, Allowed: c.Allowed, Refused: c.Refused})
		}
		out.Nodes = append(out.Nodes, api.NodeLimitCounts{Node: node.Name, ID: node.ID, Limits: limits})
	}
	slices.Sort(out.Unreachable)
	slices.SortFunc(out.Nodes, func(a, b api.NodeLimitCounts) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.ID, b.ID))
	})
	return out
}

func (a limitAPI) Top(ctx context.Context, limit string, n int) (api.LimitTop, error) {
	top, err := a.limiter.Top(ctx, limit, n)
	out := api.LimitTop{Keys: []api.LimitTopKey{}, Unreachable: top.Unreachable}
	for _, k := range top.Keys {
		out.Keys = append(out.Keys, api.LimitTopKey{Limit: k.Limit, Key: k.Key, ID: k.ID, Allowed: k.Allowed, Refused: k.Refused})
	}
	return out, limitError(err)
}

func (a limitAPI) Check(ctx context.Context, limits string, r api.LimitCheckRequest) (api.LimitDecision, error) {
	var cost int64 // 0 selects the configured cost
	if r.Cost != nil {
		cost = *r.Cost
	}
	d, err := a.limiter.Check(ctx, limits, limitKey(r.LimitKey), cost)
	return api.LimitDecision{Allowed: d.Allowed, Remaining: d.Remaining, RetryAfter: d.RetryAfter, Limit: d.Limit, Fallback: d.Fallback}, limitError(err)
}

func (a limitAPI) CheckForwarded(ctx context.Context, limits string, sub *http.Request) (api.ForwardAuthDecision, error) {
	req, err := a.proxies.OriginalRequest(sub)
	if err != nil {
		return api.ForwardAuthDecision{}, &api.Error{Kind: api.BadRequest, Message: err.Error()}
	}
	d, err := a.limiter.CheckForwarded(ctx, limits, req)
	if err != nil {
		return api.ForwardAuthDecision{}, limitError(err)
	}
	out := api.ForwardAuthDecision{Allowed: d.Allowed, Header: http.Header{}, Body: d.Body()}
	d.SetHeaders(out.Header)
	return out, nil
}

func (a limitAPI) Show(ctx context.Context, limit string, key api.LimitKey) (api.LimitKeyState, error) {
	s, err := a.limiter.Show(ctx, limit, limitKey(key))
	out := api.LimitKeyState{
		Limit: s.Limit, Key: s.Key, Blocked: s.Blocked, RetryAfter: s.RetryAfter, Override: s.Override,
		Rates: []api.LimitRateState{}, InFlight: s.InFlight, Concurrency: s.Concurrency,
	}
	for _, r := range s.Rates {
		out.Rates = append(out.Rates, api.LimitRateState{Rate: r.Rate, Limit: r.Limit, Remaining: r.Remaining, Reset: r.Reset})
	}
	return out, limitError(err)
}

func (a limitAPI) Reset(ctx context.Context, limit string, key api.LimitKey) error {
	return limitError(a.limiter.Reset(ctx, limit, limitKey(key)))
}

func (a limitAPI) ResetID(ctx context.Context, limit, id string) error {
	return limitError(a.limiter.ResetID(ctx, limit, id))
}

func (a limitAPI) Set(ctx context.Context, limit string, r api.LimitSetRequest) error {
	return limitError(a.limiter.Set(ctx, limit, limitKey(r.LimitKey), r.Rates))
}

func (a limitAPI) Unset(ctx context.Context, limit string, key api.LimitKey) error {
	return limitError(a.limiter.Unset(ctx, limit, limitKey(key)))
}

func limitKey(k api.LimitKey) limiter.Key { return limiter.Key{Value: k.Key, Address: k.Address} }

// limitError gives an error of the limiter its kind. Other errors, and nil, are returned unchanged.
func limitError(err error) error {
	switch {
	case errors.Is(err, limiter.ErrUnknownLimit):
		return &api.Error{Kind: api.NotFound, Message: err.Error()}
	case errors.Is(err, limiter.ErrInvalid):
		return &api.Error{Kind: api.BadRequest, Message: err.Error()}
	case errors.Is(err, limiter.ErrUnavailable):
		return &api.Error{Kind: api.NoQuorum, Message: err.Error()}
	}
	return err
}
