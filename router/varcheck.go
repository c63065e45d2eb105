package router

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/suggest"
)

// varUsage records which variables the rules read and set, to find misspelled names. An unset variable expands to
// nothing, so a rule that tests one silently never matches.
type varUsage struct {
	reads []varRead // only variables that requests do not supply
	set   []string
}

// varRead is one use of a variable. rule is the position and option of the rule.
type varRead struct{ name, rule string }

// DeclareVar records that the rule being compiled may set the named variables. An action that calls Request.AddVar
// declares its variables, so that rules which read them get no notice.
func (s *RuleScope) DeclareVar(names ...string) { s.setVars = append(s.setVars, names...) }

// DeclaredEarlier reports whether a rule that can run before this one has declared the variable.
func (s *RuleScope) DeclaredEarlier(name string) bool { return slices.Contains(s.earlierVars, name) }

// UndeclaredVars returns the variables in the templates parsed so far that no request supplies and no earlier rule has declared.
func (s *RuleScope) UndeclaredVars() []string {
	return slices.DeleteFunc(slices.Clone(s.readVars), s.DeclaredEarlier)
}

// UsesGroups reports whether a template parsed so far has a capture group.
func (s *RuleScope) UsesGroups() bool { return s.groups }

func (u *varUsage) record(s *RuleScope, rule string) {
	u.set = append(u.set, s.setVars...)
	for i, name := range s.readVars {
		if !slices.Contains(s.readVars[:i], name) {
			u.reads = append(u.reads, varRead{name, rule})
		}
	}
}

// notices returns a notice for each use of a variable that neither a rule nor cfg sets.
func (u *varUsage) notices(cfg Config) (notices []string) {
	known := slices.Concat(u.set, requestVars, cfg.SuppliedVars)
	for _, v := range cfg.DefaultVars {
		known = append(known, v[0])
	}

	for _, c := range cfg.groupHeaderOptions().collect {
		known = append(known, c.name)
	}

	for _, read := range u.reads {
		if !slices.Contains(known, read.name) {
			notices = append(notices, fmt.Sprintf("%s: no rule sets the variable %q and no request supplies it, so it is always empty%s",
				read.rule, read.name, suggestVar(read.name, known)))
		}
	}
	return notices
}

// suggestVar returns a "did you mean" suffix with the variable nearest to name, or "" if none is near.
func suggestVar(name string, known []string) string {
	upper := strings.ToUpper(strings.ReplaceAll(name, "-", "_"))
	maxDistance := max(1, len(name)/3)
	near, found := suggest.Nearest(name, known, maxDistance)
	if !found {
		near, found = suggest.Nearest(upper, known, maxDistance)
	}

	spelling, isNginx := suggest.NginxVariable(name)
	switch prefix, header, _ := strings.Cut(upper, "_"); {
	case prefix == "HTTP" && baseVar(upper) != nil:
		near = upper
	case isNginx:
		near = spelling
	case found:
	case prefix == "X":
		near = "HTTP_" + upper
	default:
		if _, found = suggest.Nearest(prefix, []string{"HTTP"}, 1); !found || header == "" {
			return ""
		}
		near = "HTTP_" + header
	}
	return "; did you mean " + near + "?"
}
