package router

import (
	"slices"
	"strings"
)

// A handler can resolve a path to a resource that has another path: /a/ to /a/index.html, or /a.php/x to /a.php. The
// router therefore records the access rules that did not apply to a request, and tests them again with that other path.
// Their actions have not run, so no rule runs twice.

// A missedRule is a rule of the route chain that tested the path and did not apply.
type missedRule struct {
	index int        // in the chain
	vars  int        // length of Request.vars at the time of the test
	login loginMatch // Request.login at that time
}

// decidesAccessByPath reports whether [Request.Admits] tests the rule again. last: and goto: count, because they can exempt
// the resource from the rules below them.
func (s *RuleScope) decidesAccessByPath() bool {
	decides := s.access != accessNone || s.limits || s.rule.jumps()
	readsPath := s.testsPath || strings.Contains(s.rule.Test, "PATH_INFO") // also as a file name, as in isfile:
	return s.BeforeHandler() && decides && readsPath
}

// jumps reports whether the rule's action skips later rules without responding.
func (r Rule) jumps() bool {
	name, _, _ := strings.Cut(r.Action, ":")
	return name == "last" || name == "continue" || name == "goto"
}

// HasMissedRules reports whether [Request.Admits] has any rule to test. Otherwise a handler need not resolve the path for it.
func (r *Request) HasMissedRules() bool { return len(r.missed) > 0 }

// TestsAgain reports whether [Request.Admits] is running the current rule. Another rule may already have run the same action.
func (r *Request) TestsAgain() bool { return r.testsAgain }

// AdmitsIndex is [Request.Admits] for the index file of the directory with the path dir.
func (r *Request) AdmitsIndex(dir, index string) bool {
	return len(r.missed) == 0 || r.Admits(dir, dir+"/"+index)
}

// Admits reports whether a handler that has resolved the path requested to the path resource may serve it. The login,
// deny, limit, last: and goto: rules that tested requested and did not apply are tested with resource, in their order.
// If Admits returns false, one of them has responded. Both paths include SCRIPT_NAME.
func (r *Request) Admits(requested, resource string) bool {
	if len(r.missed) == 0 || requested == resource {
		return true
	}

	missed := r.missed
	r.missed = nil // a refusal runs the error rules, whose actions may call Admits
	match := r.match
	where := r.where
	verdict := r.testAgain(missed, MergeSlashes(requested), MergeSlashes(resource))
	if verdict == Break {
		r.Source = SourceRules
		r.router.log.Debug("rule refused the resource that the path resolves to", r.ruleAttr(), "path", requested, "resource", resource)
	}

	r.match = match
	r.where = where
	r.missed = missed[:0]
	return verdict != Break
}

// testAgain runs the missed rules that tested requested, with resource in its place.
func (r *Request) testAgain(missed []missedRule, requested, resource string) Verdict {
	mount, _ := r.Var("SCRIPT_NAME")
	mount = MergeSlashes(mount)

	// These variables hide the current ones from the rules. Those that a login adds come later, and take precedence.
	first := len(r.vars)
	r.AddVar("PATH_INFO", "")
	r.AddVar("SCRIPT_NAME", "")
	r.AddVar("REMOTE_USER", "")
	end := len(r.vars)
	r.testsAgain = true
	defer func() {
		r.testsAgain = false
		r.vars = slices.Delete(r.vars, first, end)
	}()

	next := 0
	for _, m := range missed {
		tested := MergeSlashes(r.earlierVar(m.vars, "PATH_INFO", r.pathInfo()))
		path, ok := resourceAsTested(tested, mount, requested, resource)
		if !ok || m.index < next {
			continue
		}

		r.vars[first].value = path
		r.vars[first+1].value = r.earlierVar(m.vars, "SCRIPT_NAME", "")
		r.vars[first+2].value = r.earlierVar(m.vars, "REMOTE_USER", "") // the user of a later login would satisfy this one
		if hasNewUser := slices.ContainsFunc(r.vars[end:], func(v variable) bool { return v.name == "REMOTE_USER" }); !hasNewUser {
			r.login = m.login
		}

		rule := &r.router.request.rules[m.index]
		r.match = regexpMatch{}
		r.where = rule.where
		switch verdict := rule.run(r); verdict {
		case Next:
		case Goto:
			next = r.target
		default:
			return verdict
		}
	}
	return Next
}

// resourceAsTested returns the path of resource for a rule that has tested the path tested. ok is false unless that is
// requested. It may lack a part of mount, the SCRIPT_NAME, if a rule or a reverse proxy has set that variable.
func resourceAsTested(tested, mount, requested, resource string) (path string, ok bool) {
	prefix, ok := strings.CutSuffix(requested, tested)
	if !ok || !strings.HasPrefix(mount, prefix) {
		return "", false
	}
	path, ok = strings.CutPrefix(resource, prefix)
	return path, ok && path != ""
}

// earlierVar returns the value that a variable had when n variables had been added, or base if it was not among them.
func (r *Request) earlierVar(n int, name, base string) string {
	for _, v := range slices.Backward(r.vars[:n]) {
		if v.name == name {
			return v.value
		}
	}
	return base
}
