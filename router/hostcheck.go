package router

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

var (
	// neverRequiresPort matches the parts of a test in which a colon does not require a port.
	neverRequiresPort = regexp.MustCompile(strings.Join([]string{
		`\((?:[^()]|\([^()]*\))*\)[?*]`,   // an optional group
		`\([^()]*\|\$?\)|\(\$?\|[^()]*\)`, // a group with an empty alternative
		`\(\?[a-z-]*:`,                    // the start of a group that does not capture
		`\[[^]]*:[^]]*\]`,                 // a character class or an IPv6 address
	}, "|"))

	portPattern = regexp.MustCompile(`:(?:[\d[(.]|\\d|$)`)
)

// hostNotices returns a notice for each test of the Host that lets a client avoid an access rule by spelling the Host
// differently. These are the cases that [inEitherHostForm] does not cover.
func hostNotices(rules []ruleRole) (notices []string) {
	for i, role := range rules {
		if !role.testsHost {
			continue
		}

		prefix := fmt.Sprintf("%s: %s: requests with another spelling of the Host, such as upper case, ", role.Where, role.option())
		if role.restrictsHost && role.requiresPort() {
			notices = append(notices, prefix+"bypass this access rule, because its test requires a port; write the name without the port")
		}

		if skipped, ok := skippedByHost(rules, i); ok {
			const format = "skip the %s: rule at %s; put a copy of that rule with its own test of the host before this one, " +
				"or refuse unknown hosts"
			name, _, _ := strings.Cut(skipped.Action, ":")
			notices = append(notices, prefix+fmt.Sprintf(format, name, skipped.Where))
		}
	}
	return notices
}

// requiresPort reports whether the rule's test appears to name a port that is not optional.
func (r Rule) requiresPort() bool {
	test := r.Test
	if r.Kind != KindMatch {
		_, test, _ = strings.Cut(test, ":") // the name of the condition
	}
	return portPattern.MatchString(neverRequiresPort.ReplaceAllString(test, "x"))
}

// skippedByHost returns an access rule that a request reaches if the host test of rule i is true, and without which it
// can be served if the test is false.
func skippedByHost(rules []ruleRole, i int) (ruleRole, bool) {
	branch := rules[i]
	named := branch.targets
	if branch.Kind == KindIfNot && branch.terminal {
		named = []int{i + 1}
	}

	reached := make([]bool, len(rules)+1)
	for _, j := range named {
		reached[j] = true
	}

	for j, role := range rules {
		if !reached[j] {
			continue
		}

		if role.restricts() && servesUnknownHost(rules, i, role.Rule) {
			return role, true
		}

		for _, target := range role.targets {
			reached[target] = true
		}
		if !role.terminal || !role.matchesAll() {
			reached[j+1] = true
		}
	}
	return ruleRole{}, false
}

// servesUnknownHost reports whether a request that fails every test of the raw Host can be served at or after branch,
// without passing guard or a copy of it.
func servesUnknownHost(rules []ruleRole, branch int, guard Rule) bool {
	reached := make([]bool, len(rules)+1)
	reached[0] = true

	for i, role := range rules {
		repeatsGuard := role.Action == guard.Action && (role.covers(guard) || role.maySelectHostOf(rules[branch].Rule))
		if !reached[i] || repeatsGuard {
			continue
		}

		always := role.matchesAll() || (role.testsHost && role.Kind == KindIfNot)
		if always || !role.testsHost {
			if i >= branch && role.serves() {
				return true
			}
			for _, target := range role.targets {
				reached[target] = true
			}
		}

		if !role.terminal || !always {
			reached[i+1] = true
		}
	}
	return reached[len(rules)]
}

// maySelectHostOf reports whether r is an access rule that may select the same host as branch. Only two tests of route-host
// can be compared.
func (r ruleRole) maySelectHostOf(branch Rule) bool {
	return r.restrictsHost && (r.Kind != KindMatch || branch.Kind != KindMatch || r.Test == branch.Test)
}

// restricts reports whether r is a login, a limit or a deny rule. An unconditional refusal only ends a branch.
func (r ruleRole) restricts() bool {
	refusesAll := r.terminal && r.matchesAll()
	return r.limits || (r.access != accessNone && !refusesAll)
}

// serves reports whether the action ends routing with content, rather than with only a status or a redirect.
func (r ruleRole) serves() bool {
	startsWith := func(prefix string) bool { return strings.HasPrefix(r.Action, prefix) }
	return r.terminal && !slices.ContainsFunc([]string{"goto:", "return:", "break", "redirect", "health:"}, startsWith)
}
