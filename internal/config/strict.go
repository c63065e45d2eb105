package config

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cohortd/cohort/internal/config/syntax"
	"github.com/cohortd/cohort/internal/suggest"
)

// reportForeignKey adds an error or a notice, as its disposition requires, for an entry that is not a cohort option.
func (ld *loader) reportForeignKey(e entry) {
	disp, reason := ld.classify(e.key)
	switch disp {
	case dispositionIgnored:
		ld.noticeOnce(e.key, e.position, "%v", reason)
	case dispositionPlaceholder:
		if lookupUWSGIOption(e.key).class == classUnsupported {
			ld.noticeOnce(e.key, e.position, "%q is used as a placeholder here, not as the uWSGI option", e.key)
		}
	case dispositionUnsupported:
		ld.fail(e.position, reason)
	case dispositionUnknown:
		ld.reportUnknownKey(e, reason)
	}
}

// commonPlaceholders are the cohort options whose names are common as placeholders in uWSGI configurations.
var commonPlaceholders = []string{"app", "cluster", "data", "node"}

// warnPlaceholderClash adds a notice if a [uwsgi] section uses a cohort option name, such as node, as a placeholder.
// uWSGI has no such option, so the author may not have meant to set it.
func (ld *loader) warnPlaceholderClash(e entry) {
	if e.section == "uwsgi" && ld.input.Referenced[e.key] && slices.Contains(commonPlaceholders, e.key) {
		ld.notice(e.position,
			"%s is a cohort option and is also used as %%(%s); rename it if it is only a placeholder, or move it to [cohort]", e.key, e.key)
	}
}

// reportUnknownKey reports a key that is neither an option nor a referenced placeholder. It is an error in [cohort], on
// the command line, or if it looks like a misspelling of an option that matters. Otherwise it is a notice, because old
// uWSGI files often contain such keys. It is also a notice for an environment variable, which may be meant for another
// program. The strict option overrides this.
func (ld *loader) reportUnknownKey(e entry, reason error) {
	var misspelt misspellingError
	errors.As(reason, &misspelt)
	_, isNginx := suggest.NginxDirective(e.key)
	if e.fromCommandLine() && syntax.IsName(e.key) && misspelt.suggestion == "" && !isNginx {
		reason = fmt.Errorf("unknown option %q; `cohort options` lists all options", e.key)
	}

	lenient := (e.section != "cohort" && misspelt.suggestion == "" && !e.fromCommandLine()) || e.FromEnvironment()
	lenient = lenient || (e.section == "uwsgi" && ld.isHarmlessToOmit(misspelt.suggestion))
	if ld.parsers.process.strict != nil {
		lenient = !*ld.parsers.process.strict
	}

	if lenient {
		ld.notice(e.position, "%v", reason)
		return
	}
	ld.fail(e.position, reason)
}

// isHarmlessToOmit reports whether a node without the named option is as secure, and serves the same application.
func (ld *loader) isHarmlessToOmit(name string) bool {
	o := ld.options[name]
	class := lookupUWSGIOption(name).class
	return o.noOp || class == classNoOp || class == classIgnored || class == classPassed || o.name == "processes" || o.name == "threads"
}

// maxSuggestions limits the did-you-mean lookups per Load. Each scans all option names, and a file that is not a
// configuration may contain thousands of unknown keys.
const maxSuggestions = 200

func (ld *loader) suggestOption(key string) (string, bool) {
	ld.suggestions++
	if ld.suggestions > maxSuggestions {
		return "", false
	}
	return suggestName(key, ld.allOptionNames())
}

// allOptionNames returns the names and aliases of cohort's options, then the macros, then uWSGI's other options.
func (ld *loader) allOptionNames() []string {
	var names []string
	for _, o := range ld.optionTable {
		names = append(append(names, o.name), o.aliases...)
	}
	names = append(names, ld.input.Macros...)
	return append(names, uwsgiOptionNames()...)
}
