package router

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// An access rule protects every spelling of what its own test matches. Jumps and variables see one spelling, which the client
// chooses. This file finds access rules that depend on them. It is not meant to find every case; see decision 0163.

var (
	spelledVars = regexp.MustCompile(`[{[](PATH_INFO|HTTP_HOST|SERVER_NAME|REQUEST_URI|QUERY_STRING)[]}]|\{qs\[`)
	rawVars     = regexp.MustCompile(`[{[](REQUEST_URI|QUERY_STRING)[]}]`) // no rule normalizes these
	fileTest    = regexp.MustCompile(`^(exists|isfile|isdir|islink|isexec):`)
)

const (
	ownTestRemedy = "put that test in the access rule itself, and jump only on the address, the method or a header"
	rawTestRemedy = "test the path with route, and a parameter with route-if and ${qs[NAME]}"
	suffixRemedy  = "start the pattern with a directory that has no scripts, or move this rule below the login"
)

// skipNotices returns a notice for each rule that lets a client avoid an access rule, or choose its key or cost, by the spelling
// of a request. servesScripts is [Config.ServesScripts].
func skipNotices(rules []ruleRole, servesScripts bool) (notices []string) {
	report := func(cause, guard *ruleRole, remedy string) {
		if guard != nil {
			const format = "%s: %s: a client can avoid the %s: rule at %s by spelling the path, Host or query differently; %s"
			name, _, _ := strings.Cut(guard.Action, ":")
			notices = append(notices, fmt.Sprintf(format, cause.Where, cause.option(), name, guard.Where, remedy))
		}
	}

	anyGuard := func(*ruleRole) bool { return true }
	flags := map[string]*ruleRole{} // variables that depend on a spelling, each with the rule that read the spelling
	for i := range rules {
		r := &rules[i]
		test := r.testedText()
		negated := r.Kind == KindIfNot

		cause := r
		for _, name := range r.readVars {
			if flags[name] != nil && !fileTest.MatchString(r.Test) {
				cause = flags[name]
			}
		}
		readsFlag := cause != r

		switch {
		case r.guards && readsFlag:
			report(cause, r, ownTestRemedy)
		case r.guards && !negated && rawVars.MatchString(test): // a negated test already applies to unknown spellings
			report(r, r, rawTestRemedy)
		case strings.HasPrefix(r.Action, "addvar:") && (readsFlag || spelledVars.MatchString(test+r.Action)):
			for _, name := range r.setVars {
				flags[name] = cause
			}
		case r.guards || !r.terminal || r.matchesAll(): // not a branch
		case readsFlag: // either result of the test can stand for the protected requests
			report(cause, cmp.Or(skippedGuard(rules, i, true, anyGuard), skippedGuard(rules, i, false, anyGuard)), ownTestRemedy)
		case spelledVars.MatchString(test):
			selects := !negated && !negativeLookahead.MatchString(r.Test)
			report(r, skippedGuard(rules, i, selects, anyGuard), ownTestRemedy)
			if servesScripts && selects && (r.jumps() || r.continues) && !r.rewritesPath && r.pattern != nil {
				report(r, skippedGuard(rules, i, false, r.exemptsScriptOf), suffixRemedy)
			}
		}
	}
	return notices
}

// testedText returns the rule's test with its subject as a variable. It omits file names, and the query parameters of a jump,
// which guardQuery protects.
func (r Rule) testedText() string {
	switch {
	case r.Kind == KindMatch && !r.matchesAll():
		return "${" + subjects[r.Subject] + "}"
	case fileTest.MatchString(r.Test):
		return ""
	case r.jumps():
		return strings.ReplaceAll(r.Test, "${qs[", "")
	}
	return r.Test
}

// skippedGuard returns an access rule that a client avoids by reversing the result of the test of rules[i], or nil. applies says
// whether rules[i] applies to an honest request. Only access rules that counts accepts are considered.
func skippedGuard(rules []ruleRole, i int, applies bool, counts func(guard *ruleRole) bool) *ruleRole {
	branch := &rules[i]
	if !follow(rules, 0, branch.misspelled(true), nil).runs[i] {
		return nil // earlier rules refuse unknown spellings
	}

	honest := follow(rules, i, func(r *ruleRole) (may, must bool) {
		if r == branch {
			return applies, applies
		}
		return true, r.matchesAll()
	}, nil)
	evasive := follow(rules, i, branch.misspelled(!applies), nil)
	sameSite := len(honest.destinations) == 0 ||
		slices.ContainsFunc(evasive.destinations, func(to string) bool { return slices.Contains(honest.destinations, to) })

	var skippedVars []string
	for j := i + 1; j < len(rules); j++ {
		guard := &rules[j]
		if honest.runs[j] && !evasive.runs[j] && strings.HasPrefix(guard.Action, "addvar:") {
			skippedVars = append(skippedVars, guard.setVars...)
		}

		// Any upstream may serve a misspelled Host. An unconditional refusal, however, may only end the rules of one site.
		refusesAll := guard.terminal && guard.matchesAll()
		matters := sameSite || (branch.testsHost && !refusesAll)
		if !guard.guards || !honest.runs[j] || !matters || !counts(guard) {
			continue
		}

		repeats := func(r ruleRole) bool {
			return r.Action == guard.Action && (r.covers(guard.Rule) || r.Test == branch.Test)
		}
		unguarded := follow(rules, i, branch.misspelled(!applies), func(r *ruleRole, _ bool) bool { return repeats(*r) })
		missesVar := evasive.runs[j] && slices.ContainsFunc(guard.readVars, func(name string) bool { return slices.Contains(skippedVars, name) })
		if missesVar || (unguarded.served && !slices.ContainsFunc(rules[:i], repeats)) {
			return guard
		}
	}
	return nil
}

// misspelled returns a matcher of requests that were meant for r, but have another spelling. applies says whether r applies to
// them. They match no other test of the Host, and no pattern for another directory.
func (r *ruleRole) misspelled(applies bool) matcher {
	return func(other *ruleRole) (may, must bool) {
		otherDirectory := !strings.HasPrefix(r.prefix, other.prefix) && !strings.HasPrefix(other.prefix, r.prefix)
		switch {
		case other == r:
			return applies, applies
		case other.guards && other.Kind != KindIfNot: // its test covers every spelling
		case otherDirectory || (r.testsHost && other.testsHost):
			return other.Kind == KindIfNot, other.Kind == KindIfNot
		}
		return true, other.matchesAll()
	}
}

// exemptsScriptOf reports whether a client can make r match by appending a PATH_INFO to a script that the rule login protects.
func (r *ruleRole) exemptsScriptOf(login *ruleRole) bool {
	if !login.isLogin() {
		return false
	}

	for _, script := range login.examples(nil) {
		if strings.HasSuffix(script, "/") {
			script += "index"
		}
		if !strings.Contains(script, ".") {
			script += ".php"
		}

		if protected, _ := login.matches(sample{script, script}); !protected || r.mustMatch(script) {
			continue
		}

		for _, suffix := range r.examples(nil) {
			if strings.HasPrefix(suffix, "/.") {
				suffix = "/x" + suffix[1:]
			}
			if r.mustMatch(script + suffix) {
				return true
			}
		}
	}
	return false
}
