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

// guard is one action: a back end, and what stands around it.
type guard struct {
	Authenticator
	action string
	rule   string // its arguments
	how    Common
	next   bool
	ahead  func(*router.Request) iter.Seq[any]

	stack  *Stack
	memory *memory // nil: nothing is remembered
	gate   *gate   // nil: any number may enter
	tally  *tally
}

func nothingAhead(*router.Request) iter.Seq[any] { return func(func(any) bool) {} }

// doubt and shut are what a request remembers of actions that passed it on: that a back end could not tell, so
// that a later 401 would be a lie, and that the credentials were good, but not for here. refusal is that they were
// refused, and whether by one that knows the user. outage is a doubt that is no fault of whoever logs in.
type (
	doubt   struct{}
	outage  struct{}
	shut    struct{}
	refusal struct{}
)

func (g *guard) run(r *router.Request) router.Verdict {
	if user, _ := r.Var("REMOTE_USER"); user != "" {
		return router.Next // a rule before has done it
	}
	header, err := authorization(r)
	if err != nil {
		return refuse(r, http.StatusBadRequest, err)
	}
	if header == "" {
		if res, ok := g.returning(r); ok {
			return g.letAgain(r, res)
		}
	}
	if !hasScheme(header, g.Scheme()) {
		if g.next && slices.ContainsFunc(g.later(r), func(o *guard) bool { return hasScheme(header, o.Scheme()) }) {
			return router.Next // the header is for that one
		}
		return g.end(r)
	}
	c, ok := parse(header, g.Scheme())
	if !ok {
		return g.end(r)
	}
	c.Remote, _ = r.Var("REMOTE_ADDR")
	c.Secure = secure(r.HTTP)
	if _, err := netip.ParseAddrPort(r.HTTP.RemoteAddr); err == nil {
		c.Conn = r.HTTP.RemoteAddr
	}
	return g.act(r, c, g.login(r, c))
}

// act does what the Result asks for.
func (g *guard) act(r *router.Request, c Credentials, res Result) router.Verdict {
	switch {
	case res.Outcome == Accept:
		g.give(r, c, res)
		return g.let(r, res)
	case res.Outcome == Continue:
		return unauthorized(r, []string{res.Answer})
	case res.Outcome == throttled:
		return refuseFor(r, res.held)
	case res.Outcome == Unavailable:
		r.Remember(doubt{}, res.Reason)
	case res.Outcome == Forbidden:
		r.Remember(shut{}, res.Reason)
	}
	if !g.next {
		return g.end(r)
	}
	if res.Outcome == Unavailable {
		r.Note(fmt.Errorf("%s: %s", g.action, res.Reason))
	}
	return router.Next
}

// end answers a client that nothing lets in.
func (g *guard) end(r *router.Request) router.Verdict {
	if reason, ok := r.Remembered(doubt{}).(string); ok {
		return r.Fail(&router.Error{Status: http.StatusServiceUnavailable, RetryAfter: retryAfter, Err: fmt.Errorf("%s: %s", g.action, reason)})
	}
	if _, ok := r.Remembered(shut{}).(string); ok {
		return refuse(r, http.StatusForbidden, nil)
	}
	return unauthorized(r, g.challenges(r))
}

// unauthorized answers 401 in uWSGI's words.
func unauthorized(r *router.Request, challenges []string) router.Verdict {
	r.Head(http.StatusUnauthorized, "Authorization Required")
	r.Header()["Www-Authenticate"] = challenges
	r.WriteString("Unauthorized") // the client is gone; there is nobody to tell
	return router.Break
}

// challenges are those of all actions that a client can still answer, each once. Negotiate comes first: some
// clients take the first that they know.
func (g *guard) challenges(r *router.Request) []string {
	all := []string{g.Challenge()}
	for _, o := range g.later(r) {
		if text := o.Challenge(); !slices.Contains(all, text) {
			all = append(all, text)
		}
	}
	slices.SortStableFunc(all, func(a, b string) int { return rank(a) - rank(b) })
	return all
}

func rank(challenge string) int {
	if hasScheme(challenge, "Negotiate") {
		return 0
	}
	return 1
}

// later are the actions that a refused request comes to after this one: up to the first that ends it.
func (g *guard) later(r *router.Request) (all []*guard) {
	if !g.next {
		return nil
	}
	for what := range g.ahead(r) {
		o, ok := what.(*guard)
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
func (g *guard) login(r *router.Request, c Credentials) Result {
	start := time.Now()
	res := g.judge(r.Context(), c)
	h := res.held
	switch {
	case res.Outcome == Accept && !g.how.ThrottleOff:
		g.stack.throttle.succeeded(c)
	case g.failed(r, res):
		h = g.stack.throttle.failed(c)
	}
	if h.began {
		r.Log().Warn("logins are turned away", "rule", h.rule.name, "client", c.Remote, "user", c.User, "for", h.wait)
	}
	g.tally.count(res)
	g.audit(r, c, res, time.Since(start))
	return res
}

// failed says whether credentials are a guess that is to be counted. Only the last action that judges them can tell, since
// the users of a second directory are in no first one. So while one cannot tell, or has let them in elsewhere, only
// the wrong password of a user whom another one knows is a guess. That too many logins come is no such doubt: whoever guesses sees
// to it.
func (g *guard) failed(r *router.Request, res Result) bool {
	if res.Outcome != Reject && res.Outcome != Unavailable {
		return false
	}
	if res.Outcome == Unavailable && !res.busy {
		r.Remember(outage{}, true)
	}
	known, refused := r.Remembered(refusal{}).(bool)
	if res.Outcome == Reject && !res.idle && !g.how.ThrottleOff {
		known, refused = known || res.Known, true
	}
	if g.asksAgain(r) {
		if refused {
			r.Remember(refusal{}, known)
		}
		return false
	}
	unsure := r.Remembered(outage{}) != nil || r.Remembered(shut{}) != nil
	return known || refused && !unsure
}

// asksAgain says whether a later action judges the same credentials.
func (g *guard) asksAgain(r *router.Request) bool {
	return slices.ContainsFunc(g.later(r), func(o *guard) bool { return o.Scheme() == g.Scheme() })
}

// judge asks the throttle, the memory, and then the back end.
func (g *guard) judge(ctx context.Context, c Credentials) Result {
	if res, held := g.held(c); held {
		return res
	}
	if g.memory == nil {
		return g.enter(ctx, c)
	}
	return g.memory.answer(ctx, c, g.version(), g.enter)
}

// held says whether too many logins failed.
func (g *guard) held(c Credentials) (Result, bool) {
	if g.how.ThrottleOff {
		return Result{}, false
	}
	h := g.stack.throttle.check(c)
	if h.wait <= 0 {
		return Result{}, false
	}
	g.stack.throttle.turned[h.rule.number].Add(1)
	return Result{Outcome: throttled, Reason: "too many failed logins, by the rule " + h.rule.name, held: h}, true
}

// version changes when nothing that was remembered counts any more.
func (g *guard) version() uint64 {
	if v, ok := g.Authenticator.(interface{ version() uint64 }); ok {
		return v.version()
	}
	return 0
}

// enter waits for a turn and asks the back end. Many guesses at once wait here: the throttle is asked again, so
// that those that failed in the meantime count.
func (g *guard) enter(ctx context.Context, c Credentials) Result {
	if g.how.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, g.how.Timeout)
		defer cancel()
	}
	if gate := g.gateFor(c); gate != nil {
		g.tally.under.Add(1)
		defer g.tally.under.Add(-1)
		if err := gate.enter(ctx); err != nil {
			if errors.Is(err, errBusy) {
				g.tally.busy.Add(1)
			}
			return Result{Outcome: Unavailable, Reason: err.Error(), busy: true}
		}
		defer gate.leave()
		if res, held := g.held(c); held {
			return res
		}
	}
	g.tally.asked.Add(1)
	start := time.Now()
	defer func() { g.tally.took.Add(int64(time.Since(start))) }()
	return g.ask(ctx, c)
}

// gateFor is where the credentials wait for their turn, or nil. A back end may know better than its Common.
func (g *guard) gateFor(c Credentials) *gate {
	if a, ok := g.Authenticator.(interface{ gateFor(Credentials) *gate }); ok {
		return a.gateFor(c)
	}
	return g.gate
}

// ask turns a panic of a back end into Unavailable, or Reject where it is the client's doing: it reads bytes that
// strangers sent.
func (g *guard) ask(ctx context.Context, c Credentials) (res Result) {
	defer func() {
		if p := recover(); p != nil {
			g.tally.panics.Add(1)
			res = Result{Outcome: Unavailable, Reason: fmt.Sprintf("panic: %v\n%s", p, debug.Stack())}
			if g.how.PanicRejects {
				res.Outcome = Reject
			}
		}
		if res.Outcome >= throttled || res.Outcome == Accept && res.User == "" {
			res = Result{Outcome: Unavailable, Reason: "the back end lets in nobody in particular"}
		}
	}()
	return g.Authenticate(ctx, c)
}

// audit is the line that tells of a login. What is answered from memory, or not at all, is as frequent as
// requests are, and is told for debugging only.
func (g *guard) audit(r *router.Request, c Credentials, res Result, took time.Duration) {
	level := slog.LevelInfo
	if res.from != fromBackEnd || res.Outcome == throttled || res.Outcome == Continue {
		level = slog.LevelDebug
	}
	ctx := r.Context()
	if !r.Log().Enabled(ctx, level) {
		return
	}
	facts := []slog.Attr{
		slog.String("outcome", res.Outcome.String()), slog.String("client", c.Remote), slog.String("user", c.User),
		slog.String("action", g.action), slog.String("challenge", g.Challenge()), slog.Duration("took", took),
	}
	if res.Outcome == Accept && res.User != c.User {
		facts = append(facts, slog.String("as", res.User))
	}
	if res.Reason != "" {
		facts = append(facts, slog.String("why", res.Reason))
	}
	if res.from != fromBackEnd {
		facts = append(facts, slog.Bool("remembered", true))
	}
	r.Log().LogAttrs(ctx, level, "login", facts...)
}

// let lets the request go on as the user's.
func (g *guard) let(r *router.Request, res Result) router.Verdict {
	r.AddVar("REMOTE_USER", res.User)
	r.AddVar("AUTH_TYPE", g.Scheme())
	for name, value := range res.Vars {
		r.AddVar(name, value)
	}
	if len(res.Groups) > 0 {
		r.AddVar("REMOTE_GROUPS", strings.Join(res.Groups, ","))
	}
	if res.Answer != "" {
		r.AddHeader("WWW-Authenticate", res.Answer)
	}
	if g.how.Strip {
		delete(r.HTTP.Header, "Authorization")
	}
	return router.Next
}

// letAgain lets in who has shown a cookie. Without an Authorization header caches on the way could keep the answer for everybody
// (RFC 9111, 3.5), unless they are told.
func (g *guard) letAgain(r *router.Request, res Result) router.Verdict {
	g.tally.count(res)
	r.AddHeader("Cache-Control", "private")
	return g.let(r, res)
}

// refuse answers a client that is not to try again with other credentials.
func refuse(r *router.Request, status int, why error) router.Verdict {
	if why != nil {
		r.Log().Debug("request refused", "why", why)
	}
	return plain(r, status, "")
}

// refuseFor answers a client that is to come again later. It is not told whether such a user exists.
func refuseFor(r *router.Request, h held) router.Verdict {
	seconds := int64((h.wait + time.Second - 1) / time.Second)
	return plain(r, http.StatusTooManyRequests, strconv.FormatInt(seconds, 10))
}

func plain(r *router.Request, status int, retryAfter string) router.Verdict {
	text := router.Phrase(status)
	r.Head(status, "")
	head := r.Header()
	head.Set("Content-Type", "text/plain")
	head.Set("Content-Length", strconv.Itoa(len(text)))
	if retryAfter != "" {
		head.Set("Retry-After", retryAfter)
	}
	r.WriteString(text) // the client is gone; there is nobody to tell
	return router.Break
}

// secure says whether nobody between the client and this process could read the request. setremoteaddr: does not
// change that.
func secure(req *http.Request) bool {
	if req.TLS != nil {
		return true
	}
	addr, err := netip.ParseAddrPort(req.RemoteAddr)
	if err != nil {
		return req.RemoteAddr == "" || req.RemoteAddr[0] == '@' || req.RemoteAddr[0] == '/' // a unix socket
	}
	return addr.Addr().Unmap().IsLoopback()
}
