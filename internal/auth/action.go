package auth

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"net/http"
	"net/netip"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cohortd/cohort/router"
)

// retryAfter is the Retry-After value of the 503 response that is sent when a backend is unavailable.
const retryAfter = 2 * time.Second

// authAction is the routing action of one authentication rule. It wraps a backend with throttling, caching, a
// concurrency limit and counters.
type authAction struct {
	Authenticator
	action     string
	args       string // the rule's arguments
	opts       BackendOptions
	next       bool
	laterRules func(*router.Request) iter.Seq[any]

	stack    *Stack
	cache    *credentialCache // nil if caching is disabled
	sem      *semaphore       // nil if concurrency is unlimited
	counters *actionCounters
}

func noLaterRules(*router.Request) iter.Seq[any] { return func(func(any) bool) {} }

// Keys of the per-request state that a -next action leaves for later authentication actions:
//
//	unavailableKey  a backend could not decide, so the final response is 503 instead of 401
//	outageKey       the same, and the cause was not login overload, which an attacker can provoke
//	forbiddenKey    the credentials were valid, but the user was not authorized
//	rejectedKey     a backend rejected the credentials; the value is true if the user exists there
type (
	unavailableKey struct{}
	outageKey      struct{}
	forbiddenKey   struct{}
	rejectedKey    struct{}
)

func (g *authAction) run(r *router.Request) router.Verdict {
	if user, _ := r.Var("REMOTE_USER"); user != "" {
		return router.Next // an earlier rule has authenticated the request
	}
	header, err := authorizationHeader(r)
	if err != nil {
		return respondError(r, http.StatusBadRequest, err)
	}
	if header == "" {
		if res, ok := g.loginFromCookie(r); ok {
			return g.allowByCookie(r, res)
		}
	}
	if !hasScheme(header, g.Scheme()) {
		if g.next && slices.ContainsFunc(g.laterActions(r), func(o *authAction) bool { return hasScheme(header, o.Scheme()) }) {
			return router.Next // a later action handles this scheme
		}
		return g.deny(r)
	}
	c, ok := parseAuthorization(header, g.Scheme())
	if !ok {
		return g.deny(r)
	}
	c.Remote, _ = r.Var("REMOTE_ADDR")
	c.Secure = isSecureTransport(r.HTTP)
	if _, err := netip.ParseAddrPort(r.HTTP.RemoteAddr); err == nil {
		c.Conn = r.HTTP.RemoteAddr
	}
	return g.applyResult(r, c, g.login(r, c))
}

// applyResult allows the request, writes an error response, or defers to the next rule, according to res.
func (g *authAction) applyResult(r *router.Request, c Credentials, res Result) router.Verdict {
	switch {
	case res.Outcome == Accept:
		g.setCookie(r, c, res)
		return g.allow(r, res)
	case res.Outcome == Continue:
		return respondUnauthorized(r, []string{res.WWWAuthenticate})
	case res.Outcome == throttled:
		return respondThrottled(r, res.throttle)
	case res.Outcome == Unavailable:
		r.SetValue(unavailableKey{}, res.Reason)
	case res.Outcome == Forbidden:
		r.SetValue(forbiddenKey{}, res.Reason)
	}
	if !g.next {
		return g.deny(r)
	}
	if res.Outcome == Unavailable {
		r.LogError(fmt.Errorf("%s: %s", g.action, res.Reason))
	}
	return router.Next
}

// deny writes the response for a request that no action accepted: 503 if a backend was unavailable, 403 if the user was
// not authorized, and 401 otherwise.
func (g *authAction) deny(r *router.Request) router.Verdict {
	if reason, ok := r.Value(unavailableKey{}).(string); ok {
		return r.Fail(&router.StatusError{
			Status:     http.StatusServiceUnavailable,
			RetryAfter: retryAfter,
			Err:        fmt.Errorf("%s: %s", g.action, reason),
		})
	}
	if _, ok := r.Value(forbiddenKey{}).(string); ok {
		return respondError(r, http.StatusForbidden, nil)
	}
	return respondUnauthorized(r, g.challenges(r))
}

// respondUnauthorized writes a 401 response with the same reason phrase and body as uWSGI.
func respondUnauthorized(r *router.Request, challenges []string) router.Verdict {
	r.StartResponse(http.StatusUnauthorized, "Authorization Required")
	r.Header()["Www-Authenticate"] = challenges
	r.WriteString("Unauthorized") // a write error only means that the client has disconnected
	return router.Break
}

// challenges returns the distinct WWW-Authenticate challenges of this action and of the later ones in its chain.
// Negotiate is listed first, because some clients use the first scheme that they support.
func (g *authAction) challenges(r *router.Request) []string {
	all := []string{g.Challenge()}
	for _, o := range g.laterActions(r) {
		if text := o.Challenge(); !slices.Contains(all, text) {
			all = append(all, text)
		}
	}
	slices.SortStableFunc(all, func(a, b string) int { return challengePriority(a) - challengePriority(b) })
	return all
}

func challengePriority(challenge string) int {
	if hasScheme(challenge, "Negotiate") {
		return 0
	}
	return 1
}

// laterActions returns the authentication actions that a rejected request reaches after this one, up to and including
// the first that is not a -next action.
func (g *authAction) laterActions(r *router.Request) (all []*authAction) {
	if !g.next {
		return nil
	}
	for value := range g.laterRules(r) {
		o, ok := value.(*authAction)
		if !ok {
			continue
		}
		all = append(all, o)
		if !o.next {
			break
		}
	}
	return all
}

// login checks the credentials, updates the throttle and the counters, and logs the attempt.
func (g *authAction) login(r *router.Request, c Credentials) Result {
	start := time.Now()
	res := g.checkCredentials(r.Context(), c)
	h := res.throttle
	switch {
	case res.Outcome == Accept && !g.opts.ThrottleOff:
		g.stack.throttle.recordSuccess(c)
	case g.countsAsFailure(r, res):
		h = g.stack.throttle.recordFailure(c)
	}
	if h.started {
		r.Logger().Warn("too many failed logins; throttling", "rule", h.rule.name, "client", c.Remote, "user", c.User, "duration", h.wait)
	}
	g.counters.count(res)
	g.logLogin(r, c, res, time.Since(start))
	return res
}

// countsAsFailure reports whether the throttle should count this request as a failed login. Only the last action in a
// chain can decide, because the users of a later backend are unknown to the earlier ones.
//
// If a backend in the chain was unavailable or returned Forbidden, the credentials may be valid, so only a wrong
// password for a user that another backend knows is counted. Unavailability due to login overload does not get this
// exemption, because an attacker can cause it.
func (g *authAction) countsAsFailure(r *router.Request, res Result) bool {
	if res.Outcome != Reject && res.Outcome != Unavailable {
		return false
	}
	if res.Outcome == Unavailable && !res.overloaded {
		r.SetValue(outageKey{}, true)
	}
	known, rejected := r.Value(rejectedKey{}).(bool)
	if res.Outcome == Reject && !res.unchecked && !g.opts.ThrottleOff {
		known = known || res.UserExists
		rejected = true
	}
	if g.hasLaterActionForScheme(r) {
		if rejected {
			r.SetValue(rejectedKey{}, known)
		}
		return false
	}
	inconclusive := r.Value(outageKey{}) != nil || r.Value(forbiddenKey{}) != nil
	return known || (rejected && !inconclusive)
}

// hasLaterActionForScheme reports whether a later action in the chain will check the same credentials.
func (g *authAction) hasLaterActionForScheme(r *router.Request) bool {
	return slices.ContainsFunc(g.laterActions(r), func(o *authAction) bool { return o.Scheme() == g.Scheme() })
}

// checkCredentials consults the throttle, then the credential cache, then the backend.
func (g *authAction) checkCredentials(ctx context.Context, c Credentials) Result {
	if res, held := g.checkThrottle(c); held {
		return res
	}
	if g.cache == nil {
		return g.callBackendWithLimits(ctx, c)
	}
	return g.cache.lookup(ctx, c, g.backendVersion(), g.callBackendWithLimits)
}

// checkThrottle returns a throttled Result and true if the client or user has had too many failed logins.
func (g *authAction) checkThrottle(c Credentials) (Result, bool) {
	if g.opts.ThrottleOff {
		return Result{}, false
	}
	h := g.stack.throttle.check(c)
	if h.wait <= 0 {
		return Result{}, false
	}
	g.stack.throttle.throttled[h.rule.index].Add(1)
	return Result{Outcome: throttled, Reason: "too many failed logins for limit " + h.rule.name, throttle: h}, true
}

// backendVersion returns a value that changes whenever the backend's cached results become invalid.
func (g *authAction) backendVersion() uint64 {
	if v, ok := g.Authenticator.(interface{ backendVersion() uint64 }); ok {
		return v.backendVersion()
	}
	return 0
}

// callBackendWithLimits calls the backend under the action's timeout and concurrency limit. It checks the throttle
// again after waiting for a slot, so that a burst of queued guesses is stopped by the failures recorded in the
// meantime.
func (g *authAction) callBackendWithLimits(ctx context.Context, c Credentials) Result {
	if g.opts.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, g.opts.Timeout)
		defer cancel()
	}
	if sem := g.semaphoreFor(c); sem != nil {
		g.counters.inFlight.Add(1)
		defer g.counters.inFlight.Add(-1)
		if err := sem.acquire(ctx); err != nil {
			if errors.Is(err, errBusy) {
				g.counters.busy.Add(1)
			}
			return Result{Outcome: Unavailable, Reason: err.Error(), overloaded: true}
		}
		defer sem.release()
		if res, held := g.checkThrottle(c); held {
			return res
		}
	}
	g.counters.backendCalls.Add(1)
	start := time.Now()
	defer func() { g.counters.took.Add(int64(time.Since(start))) }()
	return g.callBackend(ctx, c)
}

// semaphoreFor returns the semaphore that limits the check of these credentials, or nil. A backend can override the one
// derived from its BackendOptions.
func (g *authAction) semaphoreFor(c Credentials) *semaphore {
	if a, ok := g.Authenticator.(interface{ semaphoreFor(Credentials) *semaphore }); ok {
		return a.semaphoreFor(c)
	}
	return g.sem
}

// callBackend calls Authenticate and recovers from panics, since backends parse untrusted input. A panic becomes
// Unavailable, or Reject if the backend sets PanicRejects.
func (g *authAction) callBackend(ctx context.Context, c Credentials) (res Result) {
	defer func() {
		if p := recover(); p != nil {
			g.counters.panics.Add(1)
			res = Result{Outcome: Unavailable, Reason: fmt.Sprintf("panic: %v\n%s", p, debug.Stack())}
			if g.opts.PanicRejects {
				res.Outcome = Reject
			}
		}
		if res.Outcome >= throttled || (res.Outcome == Accept && res.User == "") {
			res = Result{Outcome: Unavailable, Reason: "backend returned an invalid result (unknown outcome, or accept without a user name)"}
		}
	}()
	return g.Authenticate(ctx, c)
}

// logLogin writes the audit log entry for a login attempt. Cached, throttled and Continue results can occur on every
// request, so they are logged at debug level.
func (g *authAction) logLogin(r *router.Request, c Credentials, res Result, took time.Duration) {
	level := slog.LevelInfo
	if res.source != fromBackend || res.Outcome == throttled || res.Outcome == Continue {
		level = slog.LevelDebug
	}
	ctx := r.Context()
	if !r.Logger().Enabled(ctx, level) {
		return
	}
	attrs := []slog.Attr{
		slog.String("outcome", res.Outcome.String()), slog.String("client", c.Remote), slog.String("user", c.User),
		slog.String("action", g.action), slog.String("challenge", g.Challenge()), slog.Duration("took", took),
	}
	if res.Outcome == Accept && res.User != c.User {
		attrs = append(attrs, slog.String("remote_user", res.User))
	}
	if res.Reason != "" {
		attrs = append(attrs, slog.String("reason", res.Reason))
	}
	if res.source != fromBackend {
		attrs = append(attrs, slog.Bool("cached", true))
	}
	r.Logger().LogAttrs(ctx, level, "login", attrs...)
}

// allow passes the request to the next rule with REMOTE_USER and the related variables set.
func (g *authAction) allow(r *router.Request, res Result) router.Verdict {
	r.AddVar("REMOTE_USER", res.User)
	r.AddVar("AUTH_TYPE", g.Scheme())
	for name, value := range res.Vars {
		r.AddVar(name, value)
	}
	if len(res.Groups) > 0 {
		r.AddVar("REMOTE_GROUPS", strings.Join(res.Groups, ","))
	}
	if res.WWWAuthenticate != "" {
		r.AddHeader("WWW-Authenticate", res.WWWAuthenticate)
	}
	if g.opts.StripHeader {
		delete(r.HTTP.Header, "Authorization")
	}
	return router.Next
}

// allowByCookie allows a request that has a valid session cookie. It marks the response as private, because shared
// caches may otherwise store the response to a request without an Authorization header (RFC 9111, section 3.5).
func (g *authAction) allowByCookie(r *router.Request, res Result) router.Verdict {
	g.counters.count(res)
	r.AddHeader("Cache-Control", "private")
	return g.allow(r, res)
}

// respondError writes an error response without a challenge, since other credentials would not help.
func respondError(r *router.Request, status int, cause error) router.Verdict {
	if cause != nil {
		r.Logger().Debug("rejected request with invalid Authorization header", "reason", cause)
	}
	return respondPlainText(r, status, "")
}

// respondThrottled writes a 429 response with Retry-After. The response does not reveal whether the user exists.
func respondThrottled(r *router.Request, h throttleDecision) router.Verdict {
	seconds := int64((h.wait + time.Second - 1) / time.Second)
	return respondPlainText(r, http.StatusTooManyRequests, strconv.FormatInt(seconds, 10))
}

func respondPlainText(r *router.Request, status int, retryAfter string) router.Verdict {
	text := router.ReasonPhrase(status)
	r.SetRetryAfter(retryAfter)
	r.StartResponse(status, "")
	header := r.Header()
	header.Set("Content-Type", "text/plain")
	header.Set("Content-Length", strconv.Itoa(len(text)))
	r.WriteString(text) // a write error only means that the client has disconnected
	return router.Break
}

// isSecureTransport reports whether the request arrived over TLS, loopback or a Unix socket, and so was safe from
// eavesdropping. The setremoteaddr: action does not affect it.
func isSecureTransport(req *http.Request) bool {
	if req.TLS != nil {
		return true
	}
	addr, err := netip.ParseAddrPort(req.RemoteAddr)
	if err != nil {
		return req.RemoteAddr == "" || req.RemoteAddr[0] == '@' || req.RemoteAddr[0] == '/' // Unix socket
	}
	return addr.Addr().Unmap().IsLoopback()
}
