package auth

import (
	"context"
	"crypto/tls"
	"iter"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
)

// Rules lists the values that the current rules have published, as router.Router does.
type Rules interface {
	Published(*http.Request) iter.Seq2[string, any]
}

// Admin serves the admin API for the authentication rules that Router has compiled with Stack.
type Admin struct {
	Stack  *Stack
	Router Rules
	Log    *slog.Logger
}

// Register adds the login test, and the status and metrics of the rules, to h.
func (a Admin) Register(h *host.Host) {
	test := func(r *host.Request, req api.AuthTestRequest) (any, error) { return a.Test(r.Context(), req) }
	h.AddRoutes([]host.Route{{
		Pattern: "POST /v1/auth/test", Scope: host.ScopeAdmin, Timeout: api.TestTimeout, MaxBody: host.TextBody, Handle: host.WithBody(test),
	}})
	rules := host.Totals(h, "auth", a.Status, func(s api.AuthStats) string { return s.Action + "/" + s.Challenge })
	h.AddStatus(func(s *api.Status) { s.Auth = rules() })
	h.AddMetrics(func(m host.Metrics) { collectMetrics(m, a.Stack.Stats()) })
	host.Counters(h, "auth.throttle", a.Stack.Throttled)
}

// collectMetrics reports the login counts, summed over all rules that use the same action.
func collectMetrics(m host.Metrics, all []Stats) {
	sums := map[[2]string]uint64{} // by action and result
	for _, s := range all {
		for result, count := range map[string]uint64{
			"accepted":    s.Accepted,
			"rejected":    s.Rejected,
			"forbidden":   s.Forbidden,
			"unavailable": s.Unavailable,
			"continued":   s.Continued,
			"throttled":   s.Throttled,
		} {
			sums[[2]string{s.Action, result}] += count
		}
	}

	for key, count := range sums {
		m.Counter("cohort_auth_attempts_total",
			"Login attempts, by authentication method and result.", count, "method", key[0], "result", key[1])
	}
}

// Status returns the counters of each authentication rule for the admin API.
func (a Admin) Status() []api.AuthStats {
	places := map[Label][]string{}
	for where, what := range a.Router.Published(nil) {
		if label, ok := a.Stack.LabelOf(what); ok {
			places[label] = append(places[label], where)
		}
	}

	out := []api.AuthStats{}
	for _, s := range a.Stack.Stats() {
		out = append(out, api.AuthStats{
			Action:           s.Action,
			Challenge:        s.Challenge,
			Rules:            append([]string{}, places[s.Label]...),
			Accepted:         s.Accepted,
			Rejected:         s.Rejected,
			Forbidden:        s.Forbidden,
			Unavailable:      s.Unavailable,
			Continued:        s.Continued,
			Throttled:        s.Throttled,
			CacheHits:        s.CacheHits,
			StaleHits:        s.Stale,
			BackendCalls:     s.BackendCalls,
			BackendCallsShed: s.QueueFull,
			Panics:           s.Panics,
			InFlight:         s.InFlight,
			BackendTime:      s.Took,
			Servers:          serverStatus(s.Servers),
		})
	}
	return out
}

func serverStatus(all []ServerStatus) (out []api.AuthServer) {
	for _, s := range all {
		a := api.AuthServer{Address: s.Address, Since: s.Since}
		if s.Failure != nil {
			a.Error = s.Failure.Error()
		}
		out = append(out, a)
	}
	return out
}

// Test checks an operator's test credentials against the authentication rules, without an HTTP request.
func (a Admin) Test(ctx context.Context, r api.AuthTestRequest) (api.AuthTestResponse, error) {
	c := Credentials{User: r.User, Password: string(r.Password), Remote: r.Client, Secure: true}
	if err := c.Check(); err != nil {
		return api.AuthTestResponse{}, api.Errorf(api.BadRequest, "invalid credentials: %v", err)
	}

	if _, err := netip.ParseAddr(r.Client); r.Client != "" && err != nil {
		return api.AuthTestResponse{}, api.Errorf(api.BadRequest, "client %q is not an IP address", r.Client)
	}

	rules, err := a.rulesFor(r)
	if err != nil {
		return api.AuthTestResponse{}, err
	}

	trials, status := a.Stack.DryRun(ctx, c, rules)
	if len(trials) == 0 {
		return api.AuthTestResponse{}, api.Errorf(api.NotFound, "no authentication rule matches %s (`cohort status` lists the rules; "+
			"changes that earlier rules make to the request are not simulated)", r.Route)
	}

	out := api.AuthTestResponse{Status: status}
	for _, t := range trials {
		out.Allowed = t.Outcome == Accept.String()
		out.Rules = append(out.Rules, api.AuthRuleResult{
			Rule:      t.Where,
			Action:    t.Action,
			Challenge: t.Challenge,
			Outcome:   t.Outcome,
			User:      t.User,
			Groups:    t.Groups,
			Reason:    t.Reason,
			Duration:  t.Took,
		})
	}

	a.Log.Info("test login via admin API", "route", r.Route, "user", r.User, "allowed", out.Allowed)
	return out, nil
}

// rulesFor selects the rules for Test. If r.Route is a path or URL, these are the rules that such a request would
// reach. Otherwise r.Route must identify one rule by location, action or realm.
func (a Admin) rulesFor(r api.AuthTestRequest) (iter.Seq2[string, any], error) {
	if strings.HasPrefix(r.Route, "/") || strings.Contains(r.Route, "://") {
		req, err := buildTestRequest(r)
		if err != nil {
			return nil, api.Errorf(api.BadRequest, "%q is neither a path nor a URL: %v", r.Route, err)
		}
		return a.Router.Published(req), nil
	}

	var places []string
	var found any
	for where, what := range a.Router.Published(nil) {
		if l, ok := a.Stack.LabelOf(what); ok && (r.Route == where || r.Route == l.Action || BasicChallenge(r.Route) == l.Challenge) {
			places = append(places, where)
			found = what
		}
	}

	switch len(places) {
	case 0:
		return nil, api.Errorf(api.NotFound,
			"no authentication rule has the location, action or realm %q; run `cohort status` to list the rules", r.Route)
	case 1:
		return func(yield func(string, any) bool) { yield(places[0], found) }, nil
	}
	return nil, api.Errorf(api.Conflict, "%d rules match %q; select one by its location (%s) or by a path",
		len(places), r.Route, strings.Join(places, ", "))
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

	req.URL = u
	req.Host = u.Host
	req.RequestURI = u.RequestURI()
	if u.Scheme == "https" {
		req.TLS = &tls.ConnectionState{}
	}

	if r.Client != "" {
		req.RemoteAddr = net.JoinHostPort(r.Client, "0")
	}
	return req, nil
}
