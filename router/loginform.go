package router

import "strings"

// A login rule applies if either form of the path matches, and a login normally satisfies all later login rules. A client
// could combine the two to choose the rule that authenticates it: /admin;.pdf matches \.pdf$, but Tomcat serves /admin.
// The router therefore records which forms a login has matched.

// matchedForms says for which forms of the path a rule applies. See [inEitherPathForm].
type matchedForms uint8

const (
	bothForms matchedForms = iota // includes paths with only one form, and rules that do not test the path
	onlyCanonical
	onlyAsSent
)

// loginMatch describes the match of a login rule. The zero value satisfies every login rule.
type loginMatch struct {
	rule  *Rule
	forms matchedForms
}

// satisfies reports whether the user of the login m also counts as authenticated for a later rule.
func (m loginMatch) satisfies(later loginMatch) bool {
	if m.forms == bothForms || (m.forms == onlyCanonical && later.forms != onlyAsSent) {
		return true
	}

	// Rules with the same test are a chain of -next actions. The same action would accept the user again, but it may have
	// consumed the credentials.
	sameTest := m.rule.Kind == later.rule.Kind && m.rule.Test == later.rule.Test
	sameAction := m.rule.Action == later.rule.Action && !strings.Contains(m.rule.Action, "$")
	return sameTest || sameAction
}

// TestKey returns a comparable value that is equal for rules with the same test.
func (s *RuleScope) TestKey() any {
	return Rule{Kind: s.rule.Kind, Subject: s.rule.Subject, Test: s.rule.Test}
}

// trackLogin wraps the action of a login rule. It discards the user of an earlier login that does not satisfy the rule, so
// that the action authenticates the request itself. test sees one form of the path at a time.
func (s *RuleScope) trackLogin(act Action, test Condition, want bool) Action {
	rule := s.rule
	testsPath := s.testsPath
	if s.restrictsHost {
		test = inEitherHostForm(test)
	}
	passes := passesTest(test, want)

	return func(r *Request) Verdict {
		match := loginMatch{rule: &rule}
		if testsPath && r.hasOtherPathForm() {
			match.forms = r.formsThatPass(passes)
		}

		if user, _ := r.Var("REMOTE_USER"); user == "" {
			r.login = match
		} else if !r.login.satisfies(match) {
			r.discardUser()
			r.login = match
		}
		return act(r)
	}
}

// formsThatPass returns the forms of the path that pass a test, which at least one of them does.
func (r *Request) formsThatPass(passes func(*Request) bool) matchedForms {
	if !passes(r) {
		return onlyAsSent
	}

	r.otherPathForm = true
	defer func() { r.otherPathForm = false }()
	if !passes(r) {
		return onlyCanonical
	}
	return bothForms
}

// discardUser empties the variables that identify the authenticated user.
func (r *Request) discardUser() {
	for _, name := range []string{"REMOTE_USER", "REMOTE_GROUPS"} {
		if r.HasAddedVar(name) {
			r.AddVar(name, "")
		}
	}
}
