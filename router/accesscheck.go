package router

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/cohortd/cohort/router/internal/pcre"
)

// accessKind is the part that a rule's action plays in access control.
type accessKind uint8

const (
	accessNone      accessKind = iota
	accessDeny                 // refuses requests without asking for credentials
	accessNotFound             // responds with 404; becomes accessDeny if the rule selects paths, otherwise accessNone
	accessLimit                // refuses some of the requests that it counts; becomes accessNone unless the rule selects paths
	accessLogin                // refuses requests that it cannot authenticate
	accessLoginNext            // passes requests with rejected credentials to the next rule
)

func accessOfStatus(status int) accessKind {
	switch status {
	case http.StatusUnauthorized, http.StatusForbidden:
		return accessDeny
	case http.StatusNotFound:
		return accessNotFound
	}
	return accessNone
}

// DeclareAuthentication marks the rule's action as one that authenticates clients, so that the router can give a notice
// if the rules around it let requests bypass it. next is true if a request with rejected credentials continues with the
// next rule.
func (s *RuleScope) DeclareAuthentication(next bool) {
	s.access = accessLogin
	if next {
		s.access = accessLoginNext
	}
}

// DeclareLimit marks the rule's action as one that counts requests and may refuse them. The rule's test then matches
// paths as strictly as that of a rule that denies requests.
func (s *RuleScope) DeclareLimit() {
	s.access = accessLimit
	s.limits = true
}

// refuses reports whether a client gains from spelling a path so that the rule does not match.
func (k accessKind) refuses() bool { return k == accessDeny || k == accessLimit }

// ruleFacts is what the builders of a rule declare about its action and its test. They record the facts in the
// [RuleScope], and the checks that compare rules read them from a ruleRole. Both types embed ruleFacts, so a new fact
// needs only a field here.
type ruleFacts struct {
	// Facts about the action.
	access       accessKind
	guards       bool     // the action is a login, a limit or the status 401, 403 or 404, whatever the test
	limits       bool     // the action applies a rate limit
	dispatches   bool     // the action passes the request to an application, upstream or share
	servesCache  bool     // the action responds from a cache
	streamsBody  bool     // the action is donotbuffer:
	continues    bool     // the action can return Continue
	terminal     bool     // the action never continues with the next rule
	targets      []int    // the rules that the action can jump to
	rewritesPath bool     // the action changes PATH_INFO
	rewritesURI  bool     // the action changes REQUEST_URI
	newPath      Template // what the action assigns to PATH_INFO or REQUEST_URI
	setVars      []string // the variables that the action sets

	// Facts about the test.
	testsPath     bool // the test compares PATH_INFO with a pattern or text
	testsURI      bool // the test compares REQUEST_URI with a pattern or text
	testsHost     bool // the test reads the Host
	restrictsHost bool // the rule is an access rule that also tests the canonical Host

	readVars []string // the variables that the test or the action reads, and that requests do not supply
}

// ruleRole is a compiled rule as the checks that compare rules see it: its text, the facts that its builders declared,
// and what the compiler derives from them.
type ruleRole struct {
	Rule
	ruleFacts

	endsFlow bool           // no request continues from this rule to the next one
	prefix   string         // the result of pathPrefix
	pattern  *pcre.Regexp   // see Rule.pathPattern
	inverse  *regexp.Regexp // of newPath; nil until it is needed
	scratch  pcre.Scratch   // for pattern
}

// isLogin reports whether the rule's action authenticates clients.
func (r ruleRole) isLogin() bool { return r.access == accessLogin || r.access == accessLoginNext }

// orderNotices returns a notice for each unconditional limit or authentication rule that a dispatching rule precedes.
func orderNotices(rules []ruleRole) (notices []string) {
	for i, role := range rules {
		if !role.dispatches || !role.CheckOrder {
			continue
		}

		for j := i + 1; j < len(rules); j++ {
			later := rules[j]
			if rules[j-1].endsFlow && !later.endsFlow {
				break // a separate branch, which only a jump reaches
			}

			if later.isLogin() && slices.ContainsFunc(rules[i+1:j], role.leavesApplicationTo) {
				continue // a limit keeps its notice: unlike a missing login, a missing limit is not obvious
			}

			limit := later.limits && !later.endsFlow // an unreachable limit has its own notice
			repeats := func(earlier ruleRole) bool { return earlier.Action == later.Action && earlier.covers(role.Rule) }
			if (later.isLogin() || limit) && later.matchesAll() && !slices.ContainsFunc(rules[:i], repeats) {
				const format = "%s: %s: requests that this rule passes on skip the %s: rule at %s; " +
					"move that rule before this one, or give it a condition"
				name, _, _ := strings.Cut(later.Action, ":")
				notices = append(notices, fmt.Sprintf(format, role.Where, role.option(), name, later.Where))
			}
		}
	}
	return notices
}

// leavesApplicationTo reports whether the rule passes on every path outside a prefix, and rewrite replaces that prefix.
// The rules after such a pair belong to the application below the prefix.
func (r *ruleRole) leavesApplicationTo(rewrite ruleRole) bool {
	if r.Kind != KindIfNot || r.pattern == nil || !rewrite.rewritesPath || rewrite.terminal {
		return false
	}

	prefix := r.patternPrefix()
	return len(prefix) > 1 && rewrite.pathPrefix() == prefix
}

// accessNotices returns a notice for each access rule of the route chain that requests may bypass because of the order
// of the rules. Jumps are not followed.
func accessNotices(rules []ruleRole, servesOriginal bool) (notices []string) {
	setURI := slices.IndexFunc(rules, func(role ruleRole) bool { return role.rewritesURI })
	for i, role := range rules {
		if role.access == accessNone {
			continue
		}

		name, _, _ := strings.Cut(role.Action, ":")
		prefix := fmt.Sprintf("%s: %s: %s: ", role.Where, role.option(), name)
		repeats := func(earlier ruleRole) bool { return earlier.Action == role.Action && earlier.covers(role.Rule) }
		follows := func(j int) bool { return j >= 0 && j < i && !slices.ContainsFunc(rules[:j], repeats) }
		rewrite, reason := hidingRewrite(rules[:i], &role, servesOriginal)
		disabling, example := disablingRewrite(rules[:i], &role)
		isLimit := role.access == accessLimit
		switch {
		case follows(disabling) && (isLimit || !follows(rewrite)):
			notices = append(notices, prefix+fmt.Sprintf("this rule does not match a request for %q, because the rule at %s rewrites the "+
				"path first, to %q; match the new path, or move this rule before that one", example.from, rules[disabling].Where, example.to))
		case isLimit: // it may be meant only for the rewritten path
		case follows(rewrite):
			notices = append(notices, prefix+"requests may bypass this access rule, because the rule at "+rules[rewrite].Where+
				" rewrites the path first, "+reason+"; put this rule, or a copy of it, before that rule")
		case follows(setURI) && (role.Subject == "uri" || strings.Contains(role.Test, "REQUEST_URI")):
			notices = append(notices, prefix+"requests may bypass this access rule, because the rule at "+rules[setURI].Where+
				" rewrites the URI first, while static files and applications that read PATH_INFO use the original path; put this rule, "+
				"or a copy of it, before that rule")
		}

		decides := func(later ruleRole) bool {
			return (later.isLogin() && later.covers(role.Rule)) || later.Subject == "remote-user" || strings.Contains(later.Test, "${REMOTE_USER}")
		}
		if role.access == accessLoginNext && !slices.ContainsFunc(rules[i+1:], decides) {
			notices = append(notices, prefix+
				"requests with a wrong password are admitted, because no later authentication rule has the same test; "+
				"end the chain with an action without -next")
		}
	}
	return notices
}

// covers reports whether r is known to match every request that other matches.
func (r Rule) covers(other Rule) bool {
	if r.matchesAll() {
		return true
	}
	if r.Kind != other.Kind || r.Subject != other.Subject {
		return false
	}
	rest, ok := strings.CutPrefix(other.Test, r.Test)
	subpath := r.Kind == KindMatch && strings.HasPrefix(rest, "/") && !strings.Contains(rest, "|") // ^/a covers ^/a/b
	return ok && (rest == "" || subpath)
}
