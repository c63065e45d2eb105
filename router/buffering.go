package router

import (
	"errors"
	"fmt"
	"slices"
)

// doNotBuffer builds donotbuffer:, which makes the gateway stream the request body. The router buffers no body itself, so
// the action has nothing to do under another server.
func doNotBuffer(args string, s *RuleScope) (Action, error) {
	if args != "" {
		return nil, errors.New("expected no arguments")
	}
	if !s.BeforeHandler() {
		return nil, errors.New("this chain runs too late to stream the request body; use a route rule")
	}

	s.streamsBody = true
	return func(r *Request) Verdict {
		if body, ok := r.HTTP.Body.(interface{ DisableBuffering() }); ok {
			body.DisableBuffering()
		}
		return Next
	}, nil
}

// bufferingNotices returns a notice for each donotbuffer: rule that the requests that it matches do not reach.
func bufferingNotices(rules []ruleRole) (notices []string) {
	for i, role := range rules {
		if !role.streamsBody {
			continue
		}

		if where := shadowedBy(rules, i); where != "" {
			const format = "%s: %s: donotbuffer: never runs, because its requests do not get past the rule at %s; move it before that rule"
			notices = append(notices, fmt.Sprintf(format, role.Where, role.option(), where))
		}
	}
	return notices
}

// shadowedBy returns the position of an earlier rule that is known to take every request that rules[i] matches, or "".
func shadowedBy(rules []ruleRole, i int) string {
	rewritten := false
	for j := i - 1; j >= 0; j-- {
		jumpsPast := func(r ruleRole) bool { return slices.Contains(r.targets, j+1) }
		if slices.ContainsFunc(rules, jumpsPast) {
			return ""
		}

		earlier := rules[j]
		takesAll := earlier.matchesAll() || (!rewritten && earlier.covers(rules[i].Rule))
		if earlier.terminal && takesAll {
			return earlier.Where
		}
		rewritten = rewritten || earlier.rewritesPath || earlier.rewritesURI
	}
	return ""
}
