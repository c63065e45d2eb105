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

// hostNotices returns a notice for each access rule whose test of the Host requires a port, which [inEitherHostForm] does not cover.
func hostNotices(rules []ruleRole) (notices []string) {
	for _, role := range rules {
		if role.restrictsHost && role.requiresPort() {
			const format = "%s: %s: requests with another spelling of the Host, such as upper case, bypass this access rule, " +
				"because its test requires a port; write the name without the port"
			notices = append(notices, fmt.Sprintf(format, role.Where, role.option()))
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

// serves reports whether the action ends routing with content, rather than with only a status or a redirect.
func (r ruleRole) serves() bool {
	startsWith := func(prefix string) bool { return strings.HasPrefix(r.Action, prefix) }
	return r.terminal && !slices.ContainsFunc([]string{"goto:", "return:", "break", "redirect", "health:"}, startsWith)
}
