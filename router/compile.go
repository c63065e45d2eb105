package router

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/cohortd/cohort/router/internal/pcre"
)

// ruleChains holds the compiled rules for each of the four phases of a request.
type tables struct {
	request  chain // runs before the handler
	errors   chain // runs whenever a status is set, including 200
	response chain // runs once, before the headers are sent
	final    chain // runs after the response
}

func (t *tables) named(table string) *chain {
	switch table {
	case "route":
		return &t.request
	case "error-route":
		return &t.errors
	case "response-route":
		return &t.response
	case "final-route":
		return &t.final
	}
	return nil
}

// compileRules compiles rules into a Router. Rules of the four chains may be interleaved.
func compileRules(rules []Rule, menu Menu, log *slog.Logger) (*Router, error) {
	host, err := os.Hostname()
	if err != nil {
		host = "localhost" // only used for SERVER_NAME
	}
	t := &Router{log: log, host: host, handler: menu.Handler, modifier1: menu.Modifier1, modifier2: menu.Modifier2, troubled: menu.Troubled}
	if t.handler == nil {
		t.handler = NotFound
	}
	t.requests.New = func() any { return new(Request) }

	var mistakes []error
	for _, table := range []string{"route", "error-route", "response-route", "final-route"} {
		mistakes = append(mistakes, t.compileTable(table, rules, &menu)...)
	}
	for _, rule := range rules {
		if t.named(rule.Table) == nil {
			mistakes = append(mistakes, fmt.Errorf("%s: unknown rule chain %q", rule.Where, rule.Table))
		}
	}
	slices.Sort(t.unseen)
	t.unseen = slices.Compact(t.unseen)
	if len(mistakes) > 0 {
		return nil, errors.Join(mistakes...)
	}
	return t, nil
}

func (t *Router) compileTable(table string, rules []Rule, menu *Menu) (mistakes []error) {
	c := t.named(table)
	c.labels = map[string]int{}
	var mine []Rule
	for _, rule := range rules {
		if rule.Table != table {
			continue
		}
		// If a label is defined twice, the first definition wins, as in uWSGI's core/routing.c.
		if _, twice := c.labels[rule.Test]; rule.Kind == Label && !twice {
			c.labels[rule.Test] = len(mine)
		}
		mine = append(mine, rule)
	}
	for i, rule := range mine {
		s := &Scope{menu: menu, chain: c, index: i, count: len(mine)}
		run, err := s.compile(rule)
		if err != nil {
			mistakes = append(mistakes, fmt.Errorf("%s: %s: %w", rule.Where, rule.option(), err))
		}
		for _, notice := range s.notices {
			t.notices = append(t.notices, rule.Where+": "+rule.option()+": "+notice)
		}
		c.rules = append(c.rules, compiled{run, rule.Where})
		if s.offered != nil {
			c.offers = append(c.offers, offer{i, s.passes, s.offered})
		}
		t.unseen = append(t.unseen, s.unseen...)
		t.onePath = t.onePath || s.onePath
		t.ownCookies = t.ownCookies || s.ownCookies
	}
	return mistakes
}

// A RuleScope is the compile-time context of one rule, passed to its builders. It parses arguments and templates,
// collects warnings and errors, and lets the rule request router-wide behavior. It is valid only until the builder
// returns.
type Scope struct {
	Action string // name of the action or condition being built, as written in the rule

	menu       *Menu
	chain      *chain
	index      int
	count      int
	groups     bool // a template of the rule uses $0 to $9
	notices    []string
	wrong      []error
	offered    any
	passes     func(*Request) bool // evaluates the rule's test
	unseen     []string
	onePath    bool
	ownCookies bool
	testing    bool // the condition is being built, rather than the action
}

// Noticef records a warning about the rule, which still compiles. See [Router.Notices].
func (s *Scope) Notice(format string, args ...any) {
	s.notices = append(s.notices, fmt.Sprintf(format, args...))
}

// AddError records a configuration error for the rule, which makes compilation fail. It is intended for a [VarBuilder],
// which cannot return an error.
func (s *Scope) Mistake(err error) { s.wrong = append(s.wrong, err) }

// MIMETypes returns the registry's content types by file extension.
func (s *Scope) Types() Types { return s.menu.Types }

func (s *Scope) compile(rule Rule) (Action, error) {
	if rule.Kind == Label {
		if rule.Action != "" {
			return nil, fmt.Errorf("a label cannot have an action")
		}
		return func(*Request) Verdict { return Next }, nil
	}
	// Build the action first: it determines whether the test must record capture groups.
	act, actErr := s.action(rule.Action)
	test, testErr := s.test(rule)
	if err := errors.Join(append(s.wrong, testErr, actErr)...); err != nil {
		return nil, err
	}
	want := rule.Kind != IfNot
	s.passes = passesTest(test, want)
	if test == nil {
		return act, nil
	}
	return func(r *Request) Verdict {
		is, err := test(r)
		if err != nil {
			return r.Fail(err)
		}
		if is != want {
			return Next
		}
		return act(r)
	}, nil
}

func (s *Scope) test(rule Rule) (Condition, error) {
	switch rule.Kind {
	case Match:
		return s.subject(rule)
	case If, IfNot:
		return s.condition(rule.Test)
	case Status:
		return answerStatus(rule)
	}
	return nil, nil
}

func (s *Scope) action(text string) (Action, error) {
	name, args, ok := strings.Cut(text, ":")
	if text == "" {
		return nil, fmt.Errorf("missing action: expected the test, a space, and then the action")
	}
	builder := s.menu.Actions[name]
	switch {
	case !ok && s.menu.Actions[text] != nil:
		return nil, fmt.Errorf("an action needs a colon even without arguments: write %q", text+":")
	case !ok:
		return nil, fmt.Errorf("invalid action %q: expected name:arguments%s", text, maybe(firstWord(text), s.menu.Actions))
	case builder == nil:
		return nil, fmt.Errorf("unknown action %q%s", name, maybe(name, s.menu.Actions))
	}
	s.Action = name
	act, err := builder(args, s)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return act, nil
}

func (s *Scope) condition(text string) (Condition, error) {
	name, args, ok := strings.Cut(text, ":")
	builder := s.menu.Conditions[name]
	switch {
	case !ok:
		return nil, fmt.Errorf("invalid condition %q: expected name:arguments%s", text, maybe(text, s.menu.Conditions))
	case builder == nil:
		return nil, fmt.Errorf("unknown condition %q%s", name, maybe(name, s.menu.Conditions))
	}
	s.Action, s.testing = name, true
	is, err := builder(args, s)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return is, nil
}

// subjects maps the suffix of route, route-host and similar options to the variable that they match.
var subjects = map[string]string{
	"":            "PATH_INFO",
	"host":        "HTTP_HOST",
	"uri":         "REQUEST_URI",
	"qs":          "QUERY_STRING",
	"remote-addr": "REMOTE_ADDR",
	"user-agent":  "HTTP_USER_AGENT",
	"remote-user": "REMOTE_USER",
	"referer":     "HTTP_REFERER",
}

// buildMatch returns a Condition that matches a request variable against the rule's regular expression. An unset
// variable never matches, even if the expression matches the empty string.
func (s *Scope) subject(rule Rule) (Condition, error) {
	name, ok := subjects[rule.Subject]
	if !ok {
		return nil, fmt.Errorf("unknown request field%s", maybe(rule.Subject, subjects))
	}
	x, err := pcre.Compile(rule.Test)
	if err != nil {
		return nil, fmt.Errorf("regular expression %q: %w", rule.Test, err)
	}
	base := baseVar(name)
	if rule.Subject == "host" {
		base = hostOrServer
	}
	groups, path := s.groups, rule.Subject == ""
	return func(r *Request) (bool, error) {
		text, ok := r.lookup(name, base)
		switch {
		case !ok:
			return false, nil
		case path && (strings.Contains(text, "//") || r.router.onePath && strings.ContainsAny(text, `;\%`)):
			return r.matchedPath(x, text, groups)
		}
		return r.matched(x, text, groups)
	}, nil
}

// matchPath matches x against the normalized path. Capture groups come from the original path if x also matches that,
// because an application may distinguish /a//b from /a/b.
func (r *Request) matchedPath(x *pcre.Regexp, text string, groups bool) (bool, error) {
	is, err := r.matched(x, r.router.tested(text), groups)
	if !is || !groups {
		return is, err
	}
	merged := r.match
	if is, err := r.matched(x, text, groups); !is || err != nil {
		r.match = merged
	}
	return true, nil
}

func answerStatus(rule Rule) (Condition, error) {
	if rule.Table == "route" {
		return nil, fmt.Errorf("route rules run before the response status is known; use error-route-status, response-route-status or final-route-status")
	}
	want, err := strconv.Atoi(strings.TrimSpace(rule.Test))
	if err != nil {
		return nil, fmt.Errorf("%q is not a valid HTTP status", rule.Test)
	}
	return func(r *Request) (bool, error) { return r.Status() == want, nil }, nil
}

func firstWord(text string) string {
	word, _, _ := strings.Cut(text, " ")
	return word
}
