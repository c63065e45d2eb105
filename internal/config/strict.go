package config

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/cohortd/cohort/internal/config/syntax"
)

// reportForeignKey judges an entry that is no option of ours.
func (ld *loader) reportForeignKey(e entry) {
	disp, reason := ld.classify(e.key)
	switch disp {
	case dispositionIgnored:
		ld.noticeOnce(e.key, e.position, "%v", reason)
	case dispositionPlaceholder:
		if lookupUWSGIOption(e.key).class == classUnsupported {
			ld.noticeOnce(e.key, e.position, "option %q is a placeholder here, not uWSGI's option", e.key)
		}
	case dispositionUnsupported:
		ld.fail(e.position, reason)
	case dispositionUnknown:
		ld.reportUnknownKey(e, reason)
	}
}

// warnPlaceholderClash tells of an option that a uWSGI file may mean as a placeholder only: uWSGI has none of that name.
func (ld *loader) warnPlaceholderClash(e entry) {
	if e.section == "uwsgi" && ld.used[e.key] && slices.Contains([]string{"app", "cluster", "data", "node"}, e.key) {
		ld.notice(e.position, "%s is an option here, and %%(%s) asks for it too: if it is meant as a placeholder only, give it another name, or else write it in [cohort]", e.key, e.key)
	}
}

// reportUnknownKey judges a name that nobody knows and no placeholder asks for. Old uWSGI files carry such names,
// so those are warned of; a misspelt option is a mistake everywhere, and so is any in [cohort].
func (ld *loader) reportUnknownKey(e entry, reason error) {
	var misspelt misspellingError
	errors.As(reason, &misspelt)
	if e.fromCommandLine() && syntax.IsName(e.key) && misspelt.suggestion == "" {
		reason = fmt.Errorf("there is no option %q: --help lists them all", e.key)
	}
	lenient := e.section != "cohort" && misspelt.suggestion == "" && !e.fromCommandLine()
	if ld.parsers.process.strict != nil {
		lenient = !*ld.parsers.process.strict
	}
	if lenient {
		ld.notice(e.position, "%v", reason)
		return
	}
	ld.fail(e.position, reason)
}

// maxSuggestions bounds how often a misspelt name is compared with all there are: a file of other things has thousands.
const maxSuggestions = 200

func (ld *loader) suggestOption(key string) (string, bool) {
	if ld.suggestions++; ld.suggestions > maxSuggestions {
		return "", false
	}
	return suggestName(key, ld.allOptionNames())
}

// allOptionNames are all names an option can have, ours first.
func (ld *loader) allOptionNames() []string {
	var names []string
	for _, o := range ld.optionTable {
		names = append(append(names, o.name), o.aliases...)
	}
	names = append(names, slices.Sorted(maps.Keys(ld.macros))...)
	return append(names, uwsgiOptionNames()...)
}
