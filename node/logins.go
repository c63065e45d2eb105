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

// authStatus is what the rules that ask who clients are have said, in the words of the API.
func (a adminAPI) authStatus() []api.Auth {
	n := a.n
	places := map[auth.Label][]string{}
	for where, what := range n.router.Offered(nil) {
		if label, ok := n.auth.LabelOf(what); ok {
			places[label] = append(places[label], where)
		}
	}
	out := []api.Auth{}
	for _, s := range n.auth.Stats() {
		out = append(out, api.Auth{
			Action: s.Action, Challenge: s.Challenge, Rules: append([]string{}, places[s.Label]...),
			Accepted: s.Accepted, Rejected: s.Rejected, Forbidden: s.Forbidden, Unavailable: s.Unavailable, Continued: s.Continued,
			Throttled: s.Throttled, Remembered: s.Remembered, Stale: s.Stale, Asked: s.Asked, Busy: s.Busy, Panics: s.Panics, UnderWay: s.Under, Took: s.Took, Servers: serverStatus(s.Servers),
		})
	}
	return out
}

func serverStatus(all []auth.Server) (out []api.AuthServer) {
	for _, s := range all {
		a := api.AuthServer{Address: s.Address, Since: s.Since}
		if s.Failure != nil {
			a.Down = s.Failure.Error()
		}
		out = append(out, a)
	}
	return out
}

// AuthTest has the rules judge a login that no client has sent.
func (a adminAPI) AuthTest(ctx context.Context, r api.AuthTest) (api.AuthTested, error) {
	n := a.n
	c := auth.Credentials{User: r.User, Password: string(r.Password), Remote: r.Client, Secure: true}
	if err := c.Check(); err != nil {
		return api.AuthTested{}, &api.Error{Kind: api.BadRequest, Text: fmt.Sprintf("no rule would be asked: %v", err)}
	}
	if _, err := netip.ParseAddr(r.Client); r.Client != "" && err != nil {
		return api.AuthTested{}, &api.Error{Kind: api.BadRequest, Text: fmt.Sprintf("client %q is no address", r.Client)}
	}
	rules, err := a.rulesFor(r)
	if err != nil {
		return api.AuthTested{}, err
	}
	trials, status := n.auth.Try(ctx, c, rules)
	if len(trials) == 0 {
		return api.AuthTested{}, &api.Error{Kind: api.NotFound, Text: fmt.Sprintf("no rule asks a request for %s who it is (cohort status shows the rules that do; what earlier rules change is not followed)", r.Route)}
	}
	out := api.AuthTested{Status: status}
	for _, t := range trials {
		out.LetIn = t.Outcome == auth.Accept.String()
		out.Rules = append(out.Rules, api.AuthRule{
			Rule: t.Where, Action: t.Action, Challenge: t.Challenge, Outcome: t.Outcome, User: t.User, Groups: t.Groups, Reason: t.Reason, Took: t.Took,
		})
	}
	n.log.Info("login tried for the operator", "route", r.Route, "user", r.User, "let in", out.LetIn)
	return out, nil
}

// rulesFor are the rules that a login is tried on: those that a request would come to, or the one that is named.
func (a adminAPI) rulesFor(r api.AuthTest) (iter.Seq2[string, any], error) {
	n := a.n
	if strings.HasPrefix(r.Route, "/") || strings.Contains(r.Route, "://") {
		req, err := buildTestRequest(r)
		if err != nil {
			return nil, &api.Error{Kind: api.BadRequest, Text: fmt.Sprintf("%q is neither a path nor a URL: %v", r.Route, err)}
		}
		return n.router.Offered(req), nil
	}
	var places []string
	var found any
	for where, what := range n.router.Offered(nil) {
		if l, ok := n.auth.LabelOf(what); ok && (r.Route == where || r.Route == l.Action || auth.BasicChallenge(r.Route) == l.Challenge) {
			places, found = append(places, where), what
		}
	}
	switch len(places) {
	case 0:
		return nil, &api.Error{Kind: api.NotFound, Text: fmt.Sprintf("no rule is at %q, and none has this action or realm: cohort status shows all", r.Route)}
	case 1:
		return func(yield func(string, any) bool) { yield(places[0], found) }, nil
	}
	return nil, &api.Error{Kind: api.Conflict, Text: fmt.Sprintf("%d rules are called %q: name one by its place, %s, or a path", len(places), r.Route, strings.Join(places, ", "))}
}

// buildTestRequest is a request that such a client would send.
func buildTestRequest(r api.AuthTest) (*http.Request, error) {
	u, err := url.ParseRequestURI(r.Route) // to which //a is a path, as to the gateway, and no host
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

// shareLoginFailures has failed logins counted with the other nodes, where there are any.
func (n *Node) shareLoginFailures() {
	if n.cluster == nil || !n.cfg.Throttle.Cluster {
		return
	}
	nodes := func() int {
		voters, others := n.cache.Members()
		return max(len(voters)+len(others), n.cfg.Cluster.Expect, len(n.aliveMembers())) // which has at least this one
	}
	n.loginFailures = cachesvc.NewLoginFailures(n.cache, nodes, n.log.With("part", "failed logins"))
	n.auth.Share(n.keys.Derive("failed logins"), n.loginFailures)
}

// sharedReplays is nil in a cluster of one.
func (n *Node) sharedReplays() spnego.Replays {
	if n.cluster == nil {
		return nil
	}
	return cachesvc.NewReplayCache(n.cache)
}
