package node

import (
	"context"
	"crypto/tls"
	"fmt"
	"iter"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/internal/auth/spnego"
	"github.com/cohortd/cohort/internal/cachesvc"
)

// authStatus returns the counters of each authentication rule for the admin API.
func (a adminAPI) authStatus() []api.AuthStats {
	n := a.n
	places := map[auth.Label][]string{}
	for where, what := range n.router.Published(nil) {
		if label, ok := n.auth.LabelOf(what); ok {
			places[label] = append(places[label], where)
		}
	}
	out := []api.AuthStats{}
	for _, s := range n.auth.Stats() {
		out = append(out, api.AuthStats{
			Action: s.Action, Challenge: s.Challenge, Rules: append([]string{}, places[s.Label]...),
			Accepted: s.Accepted, Rejected: s.Rejected, Forbidden: s.Forbidden, Unavailable: s.Unavailable, Continued: s.Continued,
			Throttled: s.Throttled, CacheHits: s.CacheHits, StaleHits: s.Stale, BackendCalls: s.BackendCalls, BackendCallsShed: s.QueueFull, Panics: s.Panics, InFlight: s.InFlight, BackendTime: s.Took, Servers: serverStatus(s.Servers),
		})
	}
	return out
}

func serverStatus(all []auth.ServerStatus) (out []api.AuthServer) {
	for _, s := range all {
		a := api.AuthServer{Address: s.Address, Since: s.Since}
		if s.Failure != nil {
			a.Error = s.Failure.Error()
		}
		out = append(out, a)
	}
	return out
}

// TestAuth checks an operator's test credentials against the authentication rules, without an HTTP request.
func (a adminAPI) TestAuth(ctx context.Context, r api.AuthTestRequest) (api.AuthTestResponse, error) {
	n := a.n
	c := auth.Credentials{User: r.User, Password: string(r.Password), Remote: r.Client, Secure: true}
	if err := c.Check(); err != nil {
		return api.AuthTestResponse{}, &api.Error{Kind: api.BadRequest, Message: fmt.Sprintf("invalid credentials: %v", err)}
	}
	if _, err := netip.ParseAddr(r.Client); r.Client != "" && err != nil {
		return api.AuthTestResponse{}, &api.Error{Kind: api.BadRequest, Message: fmt.Sprintf("client %q is not an IP address", r.Client)}
	}
	rules, err := a.rulesFor(r)
	if err != nil {
		return api.AuthTestResponse{}, err
	}
	trials, status := n.auth.DryRun(ctx, c, rules)
	if len(trials) == 0 {
		return api.AuthTestResponse{}, &api.Error{Kind: api.NotFound, Message: fmt.Sprintf("no authentication rule matches %s (`cohort status` lists the rules; changes that earlier rules make to the request are not simulated)", r.Route)}
	}
	out := api.AuthTestResponse{Status: status}
	for _, t := range trials {
		out.Allowed = t.Outcome == auth.Accept.String()
		out.Rules = append(out.Rules, api.AuthRuleResult{
			Rule: t.Where, Action: t.Action, Challenge: t.Challenge, Outcome: t.Outcome, User: t.User, Groups: t.Groups, Reason: t.Reason, Duration: t.Took,
		})
	}
	n.log.Info("test login via admin API", "route", r.Route, "user", r.User, "allowed", out.Allowed)
	return out, nil
}

// rulesFor selects the rules for TestAuth. If r.Route is a path or URL, these are the rules that such a request would
// reach. Otherwise r.Route must identify one rule by location, action or realm.
func (a adminAPI) rulesFor(r api.AuthTestRequest) (iter.Seq2[string, any], error) {
	n := a.n
	if strings.HasPrefix(r.Route, "/") || strings.Contains(r.Route, "://") {
		req, err := buildTestRequest(r)
		if err != nil {
			return nil, &api.Error{Kind: api.BadRequest, Message: fmt.Sprintf("%q is neither a path nor a URL: %v", r.Route, err)}
		}
		return n.router.Published(req), nil
	}
	var places []string
	var found any
	for where, what := range n.router.Published(nil) {
		if l, ok := n.auth.LabelOf(what); ok && (r.Route == where || r.Route == l.Action || auth.BasicChallenge(r.Route) == l.Challenge) {
			places, found = append(places, where), what
		}
	}
	switch len(places) {
	case 0:
		return nil, &api.Error{Kind: api.NotFound, Message: fmt.Sprintf("no authentication rule has the location, action or realm %q; run `cohort status` to list the rules", r.Route)}
	case 1:
		return func(yield func(string, any) bool) { yield(places[0], found) }, nil
	}
	return nil, &api.Error{Kind: api.Conflict, Message: fmt.Sprintf("%d rules match %q; select one by its location (%s) or by a path", len(places), r.Route, strings.Join(places, ", "))}
}

// buildTestRequest builds the GET request that the client in r would send to r.Route.
func buildTestRequest(r api.AuthTestRequest) (*http.Request, error) {
	u, err := url.ParseRequestURI(r.Route) // like the gateway, treats //a as a path and not as a host
	if err != nil {
		return nil, err
	}
	req, err := http.NewRequest(http.MethodGet, "/", nil)
	if err != nil {
		return nil, err
	}
	req.URL, req.Host, req.RequestURI = u, u.Host, u.RequestURI()
	if u.Scheme == "https" {
		req.TLS = &tls.ConnectionState{}
	}
	if r.Client != "" {
		req.RemoteAddr = net.JoinHostPort(r.Client, "0")
	}
	return req, nil
}

// shareLoginFailures makes login throttling cluster-wide, if that is enabled and the node is in a cluster.
func (n *Node) shareLoginFailures() {
	if n.cluster == nil || !n.cfg.Throttle.Cluster {
		return
	}
	nodes := func() int {
		voters, others := n.cache.Members()
		return max(len(voters)+len(others), n.cfg.Cluster.Expect, len(n.aliveMembers())) // at least 1: this node is alive
	}
	n.loginFailures = cachesvc.NewLoginFailures(n.cache, nodes, n.log.With("component", "failed logins"))
	n.auth.ShareFailures(n.keys.Derive("failed logins"), n.loginFailures)
}

// sharedReplays returns the cluster-wide Kerberos replay cache, or nil for a standalone node.
func (n *Node) sharedReplays() spnego.ReplayCache {
	if n.cluster == nil {
		return nil
	}
	return cachesvc.NewReplayCache(n.cache)
}
