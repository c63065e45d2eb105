package router

import "fmt"

// DeclareCachedResponse marks the rule's action as one that responds from a cache, so that the router can give a notice
// if a login rule follows it.
func (s *RuleScope) DeclareCachedResponse() { s.servesCache = true }

// cacheNotices returns a notice for each rule that responds from a cache before a login rule that may match the same
// request. Jumps are not followed.
func cacheNotices(rules []ruleRole) (notices []string) {
	var logins prefixIndex
	var branchEnds []int
	for i := range rules {
		if rules[i].isLogin() {
			logins.add(rules[i].prefix, i)
		}
		if rules[i].endsFlow || i == len(rules)-1 {
			branchEnds = append(branchEnds, i)
		}
	}

	byAction := indexByAction(rules)
	for i := range rules {
		role := &rules[i]
		if !role.servesCache {
			continue
		}

		end, _ := ruleLists{branchEnds}.next(i)
		for j := range logins.overlapping(role.prefix).between(i+1, end+1) {
			later := &rules[j]
			repeats := append(byAction.covering(later.Action, &role.Rule), byAction.covering(later.Action, &later.Rule)...)
			if !repeats.hasBetween(0, i) {
				const format = "%s: %s: requests that this rule answers from the cache skip the %s: rule at %s; move that rule before this one"
				notices = append(notices, fmt.Sprintf(format, role.Where, role.option(), later.actionName(), later.Where))
				break
			}
		}
	}
	return notices
}
