package config

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/cohortd/cohort/internal/config/syntax"
)

// stranger judges an entry that is no option of ours.
func (r *reader) stranger(e entry) {
	fate, why := r.fate(e.key)
	switch fate {
	case noEffect:
		r.noticeOnce(e.key, e.place, "%v", why)
	case placeholder:
		if known(e.key).class == refused {
			r.noticeOnce(e.key, e.place, "option %q is a placeholder here, not uWSGI's option", e.key)
		}
	case cannotBe:
		r.fail(e.place, why)
	case strange:
		r.unknown(e, why)
	}
}

// namesake tells of an option that a uWSGI file may mean as a placeholder only: uWSGI has none of that name.
func (r *reader) namesake(e entry) {
	if e.section == "uwsgi" && r.used[e.key] && slices.Contains([]string{"app", "cluster", "data", "node"}, e.key) {
		r.notice(e.place, "%s is an option here, and %%(%s) asks for it too: if it is meant as a placeholder only, give it another name, or else write it in [cohort]", e.key, e.key)
	}
}

// unknown judges a name that nobody knows and no placeholder asks for. Old uWSGI files carry such names,
// so those are warned of; a misspelt option is a mistake everywhere, and so is any in [cohort].
func (r *reader) unknown(e entry, why error) {
	var misspelt misspelling
	errors.As(why, &misspelt)
	if e.fromCommandLine() && syntax.IsName(e.key) && misspelt.near == "" {
		why = fmt.Errorf("there is no option %q: --help lists them all", e.key)
	}
	lenient := e.section != "cohort" && misspelt.near == "" && !e.fromCommandLine()
	if r.parsers.process.strict != nil {
		lenient = !*r.parsers.process.strict
	}
	if lenient {
		r.notice(e.place, "%v", why)
		return
	}
	r.fail(e.place, why)
}

// mostGuesses bounds how often a misspelt name is compared with all there are: a file of other things has thousands.
const mostGuesses = 200

func (r *reader) nearest(key string) (string, bool) {
	if r.guesses++; r.guesses > mostGuesses {
		return "", false
	}
	return nearest(key, r.names())
}

// names are all names an option can have, ours first.
func (r *reader) names() []string {
	var names []string
	for _, o := range r.rows {
		names = append(append(names, o.name), o.aliases...)
	}
	names = append(names, slices.Sorted(maps.Keys(r.macros))...)
	return append(names, knownNames()...)
}
