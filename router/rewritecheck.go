package router

import (
	"fmt"
	"slices"
	"strings"
	"sync"
)

// isGuard reports whether the rule is a login, deny or limit rule.
func (r *ruleRole) isGuard() bool { return r.access != accessNone || r.limits }

// rewriteNotices returns a notice for each rewrite that leads into the path of a guard that does not see the result. It searches
// for a request that shows the bypass, and can miss one if the patterns are unusual.
func rewriteNotices(rules []ruleRole) (notices []string) {
	var goals []string
	for _, r := range rules {
		if r.isGuard() || len(r.targets) > 0 { // a jump may select the paths of an unconditional guard
			goals = append(goals, r.examples(nil)...)
		}
	}

	slices.Sort(goals)
	goals = slices.Compact(goals)

	for i := range rules {
		if len(goals) > 0 && len(rules[i].newPath.segments) > 0 {
			notices = append(notices, bypassNotices(rules, i, goals)...)
		}
	}
	return notices
}

// bypassNotices returns one notice for each guard that the rewrite rules[i] bypasses.
func bypassNotices(rules []ruleRole, i int, goals []string) (notices []string) {
	rewrite := &rules[i]
	reported := make([]bool, len(rules))
	for _, d := range rewrite.detours(goals) {
		if rewrite.removesPrefixOf(d.to) {
			continue
		}

		direct := sample{d.to, d.to}
		later := follow(rules, i+1, direct, nil)
		original := sync.OnceValue(func() trace { return follow(rules, 0, sample{d.from, d.from}, nil) })
		requested := sync.OnceValue(func() trace { return follow(rules, 0, direct, nil) })
		for j := range rules {
			guard := &rules[j]
			if !guard.isGuard() || reported[j] {
				continue
			}

			var atRisk bool
			switch {
			case later.runs[j] && !rewrite.terminal && !rewrite.rewritesURI && !guard.testsURI: // it sees the result
			case (guard.testsPath || guard.testsURI) && !guard.matchesAll():
				atRisk, _ = guard.matches(direct)
			case later.runs[j] && rewrite.terminal:
				hasOrderNotice := rewrite.CheckOrder && guard.matchesAll() && guard.access != accessDeny
				hasAccessNotice := rewrite.UWSGI && !guard.limits
				atRisk = !hasOrderNotice && !hasAccessNotice
			default: // earlier rules may select the paths of the guard
				atRisk = !original().runs[j] && requested().runs[j]
			}
			if !atRisk || !bypasses(rules, i, j, d) {
				continue
			}

			reported[j] = true
			name, _, _ := strings.Cut(guard.Action, ":")
			notices = append(notices, fmt.Sprintf("%s: %s: a request for %q can reach %q without passing the %s: rule at %s; %s",
				rewrite.Where, rewrite.option(), d.from, d.to, name, guard.Where, rewriteAdvice(rewrite, guard)))
		}
	}
	return notices
}

// bypasses reports whether a request can take a detour of rules[i] to a destination that rules[j] guards, and avoid that guard.
func bypasses(rules []ruleRole, i, j int, d detour) bool {
	rewrite := &rules[i]
	guard := &rules[j]
	before := sample{d.from, d.from}
	direct := sample{d.to, d.to}

	protects := func(r *ruleRole, must bool) bool { return r.Action == guard.Action && (must || r.covers(guard.Rule)) }
	protectsOldPath := func(r *ruleRole, must bool) bool { return protects(r, must) && (must || !r.testsPath) }
	if !follow(rules, 0, before, protectsOldPath).runs[i] {
		return false
	}

	var unguarded []string
	switch {
	case rewrite.terminal:
		unguarded = []string{""}
	case rewrite.rewritesURI:
		stops := func(r *ruleRole, must bool) bool {
			return protectsOldPath(r, must) || (must && len(r.newPath.segments) > 0) // that rewrite is checked instead
		}
		unguarded = follow(rules, i+1, sample{path: d.from, uri: d.to}, stops).destinations
	default:
		unguarded = follow(rules, i+1, sample{path: d.to, uri: d.from}, protects).destinations
	}

	guarded := follow(rules, j+1, direct, nil).destinations
	return slices.ContainsFunc(unguarded, func(to string) bool { return slices.Contains(guarded, to) })
}

// removesPrefixOf reports whether the rule replaces a prefix with which path starts. A guard for such a path, like /foo/admin
// where /foo is removed, is meant for the path that the client requests.
func (r *ruleRole) removesPrefixOf(path string) bool {
	prefix := r.pathPrefix()
	hasPrefix := func(path string) bool { return strings.HasPrefix(strings.ToLower(path), prefix) }
	if len(prefix) <= 1 || !hasPrefix(path) {
		return false
	}
	return !slices.ContainsFunc(r.examples(nil), func(from string) bool { return hasPrefix(r.rewritten(from, "x")) })
}

// rewriteAdvice says how to make a guard see the result of a rewrite.
func rewriteAdvice(rewrite, guard *ruleRole) string {
	if rewrite.UWSGI && (rewrite.rewritesURI || guard.limits) { // HTTP upstreams would ignore rewrite:
		return "extend the test of that rule to both paths, and keep it before this one"
	}

	var steps []string
	if rewrite.terminal || rewrite.rewritesURI {
		steps = append(steps, "use rewrite: here")
	}
	if guard.testsURI {
		steps = append(steps, "make that rule test the path instead of the URI")
	}
	if guard.limits {
		steps = append(steps, "put that rule only after this one, because a copy would count requests twice")
	} else {
		steps = append(steps, "put that rule, or a copy of it, after this one")
	}
	return strings.Join(steps, ", and ")
}

// hidingRewrite returns the index of the first of the earlier rules that replaces a path that guard needs to see, and the reason.
// The index is -1 if there is none. servesOriginal is [Config.ServesOriginalPath].
func hidingRewrite(earlier []ruleRole, guard *ruleRole, servesOriginal bool) (index int, reason string) {
	guarded := guard.pathPrefix()
	branchesOnPath := func(r ruleRole) bool { return r.testsPath && (r.continues || len(r.targets) > 0) }
	for i := range earlier {
		r := &earlier[i]
		if !r.rewritesPath {
			continue
		}

		own := r.pathPrefix()
		overlap := strings.HasPrefix(own, guarded) || strings.HasPrefix(guarded, own)
		testsPath := (guard.testsPath && !guard.matchesAll()) || (guard.testsURI && r.terminal)
		switch {
		case r.UWSGI || len(r.newPath.segments) == 0: // the latter is fixpathinfo:
			return i, "while static files and HTTP upstreams use the original path"
		case !overlap:
		case servesOriginal && (testsPath || slices.ContainsFunc(earlier[i+1:], branchesOnPath)):
			return i, "while static files, check-cache and scripts that read REQUEST_URI use the original path"
		case testsPath && r.removesPrefixOf(guarded+"/"):
			return i, "so that it no longer matches"
		}
	}
	return -1, ""
}
