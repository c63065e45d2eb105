package router

import (
	"fmt"
	"slices"
	"strings"
)

// DeclareCachedResponse marks the rule's action as one that responds from a cache, so that the router can give a notice
// if a login rule follows it.
func (s *RuleScope) DeclareCachedResponse() { s.servesCache = true }

// cacheNotices returns a notice for each rule that responds from a cache before a login rule that may match the same
// request. Jumps are not followed.
func cacheNotices(rules []ruleRole) (notices []string) {
	for i, role := range rules {
		if !role.servesCache {
			continue
		}

		for j := i + 1; j < len(rules) && !rules[j-1].endsFlow; j++ {
			later := rules[j]
			login := later.access == accessLogin || later.access == accessLoginNext
			repeats := func(earlier ruleRole) bool {
				return earlier.Action == later.Action && (earlier.covers(role.Rule) || earlier.covers(later.Rule))
			}
			if login && role.mayShareAPath(&later) && !slices.ContainsFunc(rules[:i], repeats) {
				const format = "%s: %s: requests that this rule answers from the cache skip the %s: rule at %s; move that rule before this one"
				name, _, _ := strings.Cut(later.Action, ":")
				notices = append(notices, fmt.Sprintf(format, role.Where, role.option(), name, later.Where))
				break
			}
		}
	}
	return notices
}

// mayShareAPath reports whether a path may match both rules.
func (r *ruleRole) mayShareAPath(other *ruleRole) bool {
	a, b := r.pathPrefix(), other.pathPrefix()
	return strings.HasPrefix(a, b) || strings.HasPrefix(b, a)
}
