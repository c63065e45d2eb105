package router

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// A ServedPrefix is a path prefix below which the handler serves files or an application.
type ServedPrefix struct {
	Prefix string
	Option string // the name of the option that defines it, for messages
	Where  string // file:line, for messages
}

// prefixNotices returns a notice for each prefix whose requests the rules keep from reaching the handler.
func prefixNotices(rules []ruleRole, cfg *Config) (notices []string) {
	mapsRoot := slices.ContainsFunc(cfg.Prefixes, func(m ServedPrefix) bool { return m.Prefix == "/" })
	servesAnyHost := func(r ruleRole) bool { return r.serves() && !r.continues && !r.dispatchesHost() }
	hasDefaultSite := cfg.ServesSite || mapsRoot || slices.ContainsFunc(rules, servesAnyHost)

	for _, m := range cfg.Prefixes {
		prefix := strings.TrimSuffix(m.Prefix, "/")
		t := follow(rules, 0, pathsBelow(prefix), nil)

		var last, hostRule *ruleRole
		exempted := false
		for i, runs := range t.runs {
			if !runs {
				continue
			}

			last = &rules[i]
			exempted = exempted || last.jumps() || last.continues
			if hostRule == nil && last.dispatchesHost() {
				hostRule = last
			}
		}

		switch {
		case !t.reachesHandler:
			const format = "%s: %s: is never used, because no request for %s gets past the rule at %s; " +
				"put a last: rule for these paths before the rules that respond to them"
			notices = append(notices, fmt.Sprintf(format, m.Where, m.Option, cmp.Or(prefix, "/"), last.Where))
		case hostRule != nil && !exempted && !hasDefaultSite:
			const format = "%s: %s: serves only hosts that no rule names, because the rule at %s passes on every request for its host; " +
				"put a last: rule for %s and the host of these files before that rule"
			notices = append(notices, fmt.Sprintf(format, m.Where, m.Option, hostRule.Where, prefix))
		}
	}
	return notices
}

// dispatchesHost reports whether the rule passes on every request for the hosts that it names.
func (r *ruleRole) dispatchesHost() bool {
	namesHost := r.testsHost && r.Kind != KindIfNot && !strings.Contains(r.Test, "(?!")
	return r.dispatches && !r.continues && namesHost && !r.testsPath && !r.testsURI
}

// unusualName has every kind of character that is common in a path. A pattern that selects only some files is unlikely to match
// both this name and ordinary ones.
const unusualName = "Az/09 _-.+,=@é~"

// pathsBelow returns a matcher, for one trace, of all the paths below a prefix. It has no final slash.
func pathsBelow(prefix string) matcher {
	paths := []string{prefix + "/x", prefix + "/x.css", prefix + "/" + unusualName}
	dir := strings.ToLower(prefix) + "/"
	rewritten := false
	return func(r *ruleRole) (may, must bool) {
		switch {
		case r.matchesAll() || r.pattern == nil || rewritten:
			may = true
			must = r.matchesAll()
		case !strings.HasPrefix(dir, r.patternPrefix()) && !strings.HasPrefix(r.patternPrefix(), dir): // it matches none of the paths
			may = r.Kind == KindIfNot
			must = may
		default:
			hasExceptions := r.Kind == KindIfNot || strings.Contains(r.Test, "(?!") || strings.Contains(r.Test, "(?<!")
			_, matchesQuery := r.matches(sample{paths[0], paths[0] + "?v=1"})
			// The prefix itself may be a file, unless the rule names it as a directory.
			coversPrefix := r.patternPrefix() == dir || prefix == "" || r.mustMatch(prefix)
			coversPaths := !slices.ContainsFunc(paths, func(p string) bool { return !r.mustMatch(p) })
			may = true
			must = !hasExceptions && matchesQuery && coversPrefix && coversPaths
		}

		rewritten = rewritten || (may && (r.rewritesPath || r.rewritesURI))
		return may, must
	}
}
