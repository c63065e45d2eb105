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
	parts []entry
	early bool
}

// declare reads NAME=OPTION=VALUE;OPTION=VALUE. Options of declare-option take effect before all that are not
// of its kind, wherever they stand, which matters to the order of rules; those of declare-option2 do not.
// uWSGI reads $( ), @( ) and %( ) in the latter only; here they are read in both.
func (r *preprocessor) declare(_ *source, e entry) {
	name, text, found := strings.Cut(e.value, "=")
	name = strings.TrimSpace(name)
	_, again := r.macros[name]
	switch {
	case !found || !syntax.IsName(name):
		r.fail(e.place, fmt.Errorf("%s wants NAME=OPTION=VALUE[;OPTION=VALUE...]", e.key))
		return
	case again, r.options[name].name != "", known(name).class != unknown:
		r.fail(e.place, fmt.Errorf("%s: there is an option %q already", e.key, name))
		return
	}
	m := macro{early: e.key == "declare-option"}
	for part := range strings.SplitSeq(text, ";") {
		if part == "" {
			continue
		}
		key, value, found := strings.Cut(part, "=")
		if !found {
			r.fail(e.place, fmt.Errorf("%s: each part of %q is OPTION=VALUE, with ; between them", e.key, name))
			continue
		}
		m.parts = append(m.parts, entry{key: key, value: value})
	}
	r.macros[name] = m
}

// expandMacro puts the parts of a macro in the place of its entry. A $N without a word N stays.
func (r *preprocessor) expandMacro(s *source, m macro, e entry) {
	if slices.Contains(r.expanding, e.key) {
		r.failOnce("macro "+e.key, e.place, fmt.Errorf("%s is declared by itself", e.key))
		return
	}
	r.expanding = append(r.expanding, e.key)
	defer func() { r.expanding = r.expanding[:len(r.expanding)-1] }()

	args, _ := words(e.value)
	if e.value == "" {
		args = []string{""}
	}
	var pairs []string
	for i, arg := range args {
		pairs = append(pairs, "$"+strconv.Itoa(i+1), arg)
	}
	fill := strings.NewReplacer(pairs...)
	for _, part := range m.parts {
		if r.full {
			return
		}
		made := e
		made.key, made.value, made.early = fill.Replace(part.key), fill.Replace(part.value), e.early || m.early
		r.add(s, made)
	}
}

// earliest puts what declare-option made before the rest.
func (r *preprocessor) earliest(entries []entry) []entry {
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
