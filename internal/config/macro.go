package config

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/cohortd/cohort/internal/config/syntax"
)

// macro is an option that declare-option made: other options, with $1 to stand for the first word of the value.
type macro struct {
	entries []entry
	early   bool
}

// declareMacro reads NAME=OPTION=VALUE;OPTION=VALUE. Options of declare-option take effect before all that are not
// of its kind, wherever they stand, which matters to the order of rules; those of declare-option2 do not.
// uWSGI reads $( ), @( ) and %( ) in the latter only; here they are read in both.
func (pp *preprocessor) declareMacro(_ *sourceFile, e entry) {
	name, text, found := strings.Cut(e.value, "=")
	name = strings.TrimSpace(name)
	_, again := pp.macros[name]
	switch {
	case !found || !syntax.IsName(name):
		pp.fail(e.position, fmt.Errorf("%s wants NAME=OPTION=VALUE[;OPTION=VALUE...]", e.key))
		return
	case again, pp.options[name].name != "", lookupUWSGIOption(name).class != classUnknown:
		pp.fail(e.position, fmt.Errorf("%s: there is an option %q already", e.key, name))
		return
	}
	m := macro{early: e.key == "declare-option"}
	for part := range strings.SplitSeq(text, ";") {
		if part == "" {
			continue
		}
		key, value, found := strings.Cut(part, "=")
		if !found {
			pp.fail(e.position, fmt.Errorf("%s: each part of %q is OPTION=VALUE, with ; between them", e.key, name))
			continue
		}
		m.entries = append(m.entries, entry{key: key, value: value})
	}
	pp.macros[name] = m
}

// expandMacro puts the parts of a macro in the place of its entry. A $N without a word N stays.
func (pp *preprocessor) expandMacro(s *sourceFile, m macro, e entry) {
	if slices.Contains(pp.expanding, e.key) {
		pp.failOnce("macro "+e.key, e.position, fmt.Errorf("%s is declared by itself", e.key))
		return
	}
	pp.expanding = append(pp.expanding, e.key)
	defer func() { pp.expanding = pp.expanding[:len(pp.expanding)-1] }()

	args, _ := splitWords(e.value)
	if e.value == "" {
		args = []string{""}
	}
	var pairs []string
	for i, arg := range args {
		pairs = append(pairs, "$"+strconv.Itoa(i+1), arg)
	}
	fill := strings.NewReplacer(pairs...)
	for _, part := range m.entries {
		if pp.aborted {
			return
		}
		derived := e
		derived.key, derived.value, derived.early = fill.Replace(part.key), fill.Replace(part.value), e.early || m.early
		pp.dispatch(s, derived)
	}
}

// hoistEarlyEntries puts what declare-option made before the rest.
func (pp *preprocessor) hoistEarlyEntries(entries []entry) []entry {
	sorted := slices.Clone(entries)
	slices.SortStableFunc(sorted, func(a, b entry) int {
		switch {
		case a.early == b.early:
			return 0
		case a.early:
			return -1
		}
		return 1
	})
	return sorted
}
