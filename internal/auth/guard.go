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

// retryAfter is what a client is told when a back end cannot tell.
const retryAfter = 2 * time.Second

// authAction is one action: a back end, and what stands around it.
type authAction struct {
	Authenticator
	action     string
	args       string // its arguments
	opts       Common
	next       bool
	laterRules func(*router.Request) iter.Seq[any]

	stack    *Stack
	cache    *credentialCache // nil: nothing is remembered
	sem      *semaphore       // nil: any number may enter
	counters *actionCounters
}

func noLaterRules(*router.Request) iter.Seq[any] { return func(func(any) bool) {} }

// unavailableKey and shut are what a request remembers of actions that passed it on: that a back end could not tell, so
// that a later 401 would be a lie, and that the credentials were good, but not for here. refusal is that they were
// refused, and whether by one that knows the user. outage is a doubt that is no fault of whoever logs in.
type (
	unavailableKey struct{}
	outageKey      struct{}
	forbiddenKey   struct{}
	rejectedKey    struct{}
)

func (g *authAction) run(r *router.Request) router.Verdict {
	if user, _ := r.Var("REMOTE_USER"); user != "" {
		return router.Next // a rule before has done it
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
			return router.Next // the header is for that one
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

// applyResult does what the Result asks for.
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
		r.Remember(unavailableKey{}, res.Reason)
	case res.Outcome == Forbidden:
		r.Remember(forbiddenKey{}, res.Reason)
	}
	if !g.next {
		return g.deny(r)
	}
	if res.Outcome == Unavailable {
		r.Note(fmt.Errorf("%s: %s", g.action, res.Reason))
	}
	return router.Next
}

// deny answers a client that nothing lets in.
func (g *authAction) deny(r *router.Request) router.Verdict {
	if reason, ok := r.Remembered(unavailableKey{}).(string); ok {
		return r.Fail(&router.Error{Status: http.StatusServiceUnavailable, RetryAfter: retryAfter, Err: fmt.Errorf("%s: %s", g.action, reason)})
	}
	if _, ok := r.Remembered(forbiddenKey{}).(string); ok {
		return respondError(r, http.StatusForbidden, nil)
	}
	return respondUnauthorized(r, g.challenges(r))
}

// respondUnauthorized answers 401 in uWSGI's words.
func respondUnauthorized(r *router.Request, challenges []string) router.Verdict {
	r.Head(http.StatusUnauthorized, "Authorization Required")
	r.Header()["Www-Authenticate"] = challenges
	r.WriteString("Unauthorized") // the client is gone; there is nobody to tell
	return router.Break
}

// challenges are those of all actions that a client can still answer, each once. Negotiate comes first: some
// clients take the first that they know.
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

// laterActions are the actions that a refused request comes to after this one: up to the first that ends it.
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

// login judges the credentials, counts a failure, and tells the log.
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
		r.Log().Warn("logins are turned away", "rule", h.rule.name, "client", c.Remote, "user", c.User, "for", h.wait)
	}
	g.counters.count(res)
	g.logLogin(r, c, res, time.Since(start))
	return res
}

// countsAsFailure says whether credentials are a guess that is to be counted. Only the last action that judges them can tell, since
// the users of a second directory are in no first one. So while one cannot tell, or has let them in elsewhere, only
// the wrong password of a user whom another one knows is a guess. That too many logins come is no such doubt: whoever guesses sees
// to it.
func (g *authAction) countsAsFailure(r *router.Request, res Result) bool {
	if res.Outcome != Reject && res.Outcome != Unavailable {
		return false
	}
	if res.Outcome == Unavailable && !res.overloaded {
		r.Remember(outageKey{}, true)
	}
	known, rejected := r.Remembered(rejectedKey{}).(bool)
	if res.Outcome == Reject && !res.unchecked && !g.opts.ThrottleOff {
		known, rejected = known || res.UserExists, true
	}
	if g.hasLaterActionForScheme(r) {
		if rejected {
			r.Remember(rejectedKey{}, known)
		}
		return false
	}
	inconclusive := r.Remembered(outageKey{}) != nil || r.Remembered(forbiddenKey{}) != nil
	return known || rejected && !inconclusive
}

// hasLaterActionForScheme says whether a later action judges the same credentials.
func (g *authAction) hasLaterActionForScheme(r *router.Request) bool {
	return slices.ContainsFunc(g.laterActions(r), func(o *authAction) bool { return o.Scheme() == g.Scheme() })
}

// checkCredentials asks the throttle, the memory, and then the back end.
func (g *authAction) checkCredentials(ctx context.Context, c Credentials) Result {
	if res, held := g.checkThrottle(c); held {
		return res
	}
	if g.cache == nil {
		return g.callBackendWithLimits(ctx, c)
	}
	return g.cache.lookup(ctx, c, g.backendVersion(), g.callBackendWithLimits)
}

// checkThrottle says whether too many logins failed.
func (g *authAction) checkThrottle(c Credentials) (Result, bool) {
	if g.opts.ThrottleOff {
		return Result{}, false
	}
	h := g.stack.throttle.check(c)
	if h.wait <= 0 {
		return Result{}, false
	}
	g.stack.throttle.throttled[h.rule.index].Add(1)
	return Result{Outcome: throttled, Reason: "too many failed logins, by the rule " + h.rule.name, throttle: h}, true
}

// backendVersion changes when nothing that was remembered counts any more.
func (g *authAction) backendVersion() uint64 {
	if v, ok := g.Authenticator.(interface{ backendVersion() uint64 }); ok {
		return v.backendVersion()
	}
	return 0
}

// callBackendWithLimits waits for a turn and asks the back end. Many guesses at once wait here: the throttle is asked again, so
// that those that failed in the meantime count.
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

// semaphoreFor is where the credentials wait for their turn, or nil. A back end may know better than its Common.
func (g *authAction) semaphoreFor(c Credentials) *semaphore {
	if a, ok := g.Authenticator.(interface{ semaphoreFor(Credentials) *semaphore }); ok {
		return a.semaphoreFor(c)
	}
	return g.sem
}

// callBackend turns a panic of a back end into Unavailable, or Reject where it is the client's doing: it reads bytes that
// strangers sent.
func (g *authAction) callBackend(ctx context.Context, c Credentials) (res Result) {
	defer func() {
		if p := recover(); p != nil {
			g.counters.panics.Add(1)
			res = Result{Outcome: Unavailable, Reason: fmt.Sprintf("panic: %v\n%s", p, debug.Stack())}
			if g.opts.PanicRejects {
				res.Outcome = Reject
			}
		}
		if res.Outcome >= throttled || res.Outcome == Accept && res.User == "" {
			res = Result{Outcome: Unavailable, Reason: "the back end lets in nobody in particular"}
		}
	}()
	return g.Authenticate(ctx, c)
}

// logLogin is the line that tells of a login. What is answered from memory, or not at all, is as frequent as
// requests are, and is told for debugging only.
func (g *authAction) logLogin(r *router.Request, c Credentials, res Result, took time.Duration) {
	level := slog.LevelInfo
	if res.source != fromBackend || res.Outcome == throttled || res.Outcome == Continue {
		level = slog.LevelDebug
	}
	ctx := r.Context()
	if !r.Log().Enabled(ctx, level) {
		return
	}
	attrs := []slog.Attr{
		slog.String("outcome", res.Outcome.String()), slog.String("client", c.Remote), slog.String("user", c.User),
		slog.String("action", g.action), slog.String("challenge", g.Challenge()), slog.Duration("took", took),
	}
	if res.Outcome == Accept && res.User != c.User {
		attrs = append(attrs, slog.String("as", res.User))
	}
	if res.Reason != "" {
		attrs = append(attrs, slog.String("why", res.Reason))
	}
	if res.source != fromBackend {
		attrs = append(attrs, slog.Bool("remembered", true))
	}
	r.Log().LogAttrs(ctx, level, "login", attrs...)
}

// allow lets the request go on as the user's.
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

// allowByCookie lets in who has shown a cookie. Without an Authorization header caches on the way could keep the answer for everybody
// (RFC 9111, 3.5), unless they are told.
func (g *authAction) allowByCookie(r *router.Request, res Result) router.Verdict {
	g.counters.count(res)
	r.AddHeader("Cache-Control", "private")
	return g.allow(r, res)
}

// respondError answers a client that is not to try again with other credentials.
func respondError(r *router.Request, status int, cause error) router.Verdict {
	if cause != nil {
		r.Log().Debug("request refused", "why", cause)
	}
	return respondPlainText(r, status, "")
}

// respondThrottled answers a client that is to come again later. It is not told whether such a user exists.
func respondThrottled(r *router.Request, h throttleDecision) router.Verdict {
	seconds := int64((h.wait + time.Second - 1) / time.Second)
	return respondPlainText(r, http.StatusTooManyRequests, strconv.FormatInt(seconds, 10))
}

func respondPlainText(r *router.Request, status int, retryAfter string) router.Verdict {
	text := router.Phrase(status)
	r.Head(status, "")
	header := r.Header()
	header.Set("Content-Type", "text/plain")
	header.Set("Content-Length", strconv.Itoa(len(text)))
	if retryAfter != "" {
		header.Set("Retry-After", retryAfter)
	}
	r.WriteString(text) // the client is gone; there is nobody to tell
	return router.Break
}

// isSecureTransport says whether nobody between the client and this process could read the request. setremoteaddr: does not
// change that.
func isSecureTransport(req *http.Request) bool {
	if req.TLS != nil {
		return true
	}
	addr, err := netip.ParseAddrPort(req.RemoteAddr)
	if err != nil {
		return req.RemoteAddr == "" || req.RemoteAddr[0] == '@' || req.RemoteAddr[0] == '/' // a unix socket
	}
	return addr.Addr().Unmap().IsLoopback()
}
