package config

import (
	"fmt"
	"iter"
	"strings"

	"github.com/cohortd/cohort/internal/config/syntax"
)

// expanded sends all values through the three passes, one after the other: $(NAME), @(FILE), %(name). What one
// puts in, the next may find something in.
func (r *preprocessor) expanded(entries []entry) []entry {
	for _, pass := range r.passes(entries) {
		for i, e := range entries {
			entries[i].value = pass.expand(e, e.value)
		}
	}
	return entries
}

// passes are made one by one, since the last one looks at what the others left.
func (r *preprocessor) passes(entries []entry) iter.Seq2[int, *scope] {
	return func(yield func(int, *scope) bool) {
		_ = yield(0, r.environment()) && yield(1, r.contents()) && yield(2, r.placeholders(entries))
	}
}

// environment replaces $(NAME) by the environment variable. One that is not set stays as it is written.
func (r *preprocessor) environment() *scope {
	return r.scope("$(", func(e entry, name string) (string, bool) {
		value, found := r.env(name)
		if !found && r.matters(e, name) {
			r.noticeOnce("$("+name, e.place, "the environment variable %s is not set: $(%s) stays as it is written", name, name)
		}
		return value, found
	})
}

// contents replaces @(FILE) by what stands in the file, without the last line break.
func (r *preprocessor) contents() *scope {
	return r.scope("@(", func(e entry, file string) (string, bool) {
		if strings.Contains(file, "://") {
			r.failOnce("@("+file, e.place, fmt.Errorf("%s: %s %w", syntax.Label(e.key), shown(file), errURL))
			return "", false
		}
		text, err := readText(file, longestValue)
		if err != nil {
			r.failOnce("@("+file, e.place, fmt.Errorf("%s: %s %w", syntax.Label(e.key), shown(file), err))
			return "", false
		}
		text = strings.TrimSuffix(strings.TrimSuffix(text, "\n"), "\r")
		return text, true
	})
}

// placeholders replaces %(name) by the first value that any option or unknown key of that name was given,
// wherever it stands; the command line comes before the file. A name that nobody defines stays as it is
// written.
func (r *preprocessor) placeholders(entries []entry) *scope {
	first := make(map[string]string, len(entries))
	for _, fromCommandLine := range []bool{true, false} {
		for _, e := range entries {
			if _, found := first[e.key]; !found && e.fromCommandLine() == fromCommandLine {
				first[e.key] = e.value
			}
		}
	}
	lookup := func(name string) (string, bool) {
		r.used[name] = true
		value, found := first[name]
		return value, found
	}
	names := r.scope("%(", nil)
	names.raw = func(e entry, name string) (string, bool) {
		if strings.Contains(name, " ") {
			return arithmetic(name, func(operand string) (string, bool) {
				if _, found := lookup(operand); !found {
					if r.matters(e, operand) {
						r.noticeOnce("%("+operand, e.place, "nothing defines %s, so it counts for nothing in %%(%s)", operand, shown(name))
					}
					return "", false
				}
				return names.value(e, operand)
			})
		}
		value, found := lookup(name)
		if !found && r.matters(e, name) {
			r.noticeOnce("%("+name, e.place, "nothing defines %s: %%(%s) stays as it is written", name, name)
		}
		return value, found
	}
	return names
}

// matters tells whether a name that nothing defines is worth a word: log-format is full of %(name) that stand for
// something else.
func (r *preprocessor) matters(e entry, name string) bool {
	o, ours := r.options[e.key]
	return syntax.IsName(name) && ours && !o.template && !e.placeholder
}

// scope holds the values that one kind of reference can have. Each is expanded once.
type scope struct {
	*preprocessor
	open     string // what a reference begins with; ")" ends it
	raw      func(e entry, name string) (string, bool)
	known    map[string]string
	underway map[string]bool // names that are just being expanded
	put      int             // bytes put in
}

func (r *preprocessor) scope(open string, raw func(e entry, name string) (string, bool)) *scope {
	return &scope{preprocessor: r, open: open, raw: raw, known: map[string]string{}, underway: map[string]bool{}}
}

// expand replaces every reference in a value, the innermost first. e is the entry that wants to know.
func (s *scope) expand(e entry, value string) string {
	// What begins before settled stays, and what was put in before from is expanded already: only its end
	// may still be the beginning of another reference.
	for settled, from, replaced := 0, 0, 0; replaced < mostReplaced && len(value) < longestValue; {
		end := strings.IndexByte(value[from:], ')')
		if end < 0 {
			return value
		}
		end += from
		start := strings.LastIndex(value[:end], s.open)
		if start < settled {
			settled, from = end+1, end+1
			continue
		}
		end = closing(value, start+len(s.open), end)
		replacement, found := s.value(e, value[start+len(s.open):end])
		if !found {
			settled, from = end+1, end+1
			continue
		}
		if s.put += len(replacement); s.put > mostBytes {
			s.failOnce("too much", e.place, fmt.Errorf("%s: all that is put in for %s...) has more than %d MiB", syntax.Label(e.key), s.open, mostBytes>>20))
			return value
		}
		value = value[:start] + replacement + value[end+1:]
		from = start + len(replacement)
		replaced++
	}
	s.failOnce("too long "+e.place.String(), e.place, fmt.Errorf("%s: what it names makes it too long", syntax.Label(e.key)))
	return value[:min(len(value), longestValue)]
}

const (
	mostReplaced = 1000    // in one value
	longestValue = 1 << 16 // in bytes; placeholders that double each other get there soon
	deepest      = 100     // placeholders that name each other in a chain
)

// closing finds the parenthesis that closes a reference whose name begins at start; the first one in it is at end.
// A name may have parentheses itself, as paths do.
func closing(value string, start, end int) int {
	depth := 0
	for i := start; i < len(value); i++ {
		switch value[i] {
		case '(':
			depth++
		case ')':
			if depth == 0 {
				return i
			}
			depth--
		}
	}
	return end
}

// value gives the expanded value of a name.
func (s *scope) value(e entry, name string) (string, bool) {
	if value, found := s.known[name]; found {
		return value, true
	}
	if s.underway[name] {
		s.failOnce("endless "+name, e.place, fmt.Errorf("%s: %s%s) leads back to itself", syntax.Label(e.key), s.open, shown(name)))
		return "", false
	}
	if len(s.underway) > deepest {
		s.failOnce("deep "+s.open, e.place, fmt.Errorf("%s: %s%s) is too deep: %d names lead to it", syntax.Label(e.key), s.open, shown(name), deepest))
		return "", false
	}
	s.underway[name] = true
	defer delete(s.underway, name)
	value, found := s.raw(e, name)
	if !found {
		return "", false
	}
	value = s.expand(e, value)
	s.known[name] = value
	return value, true
}

// unresolved gives the first $(NAME) or %(name) that nothing defined.
func unresolved(value string) (reference string, found bool) {
	for _, open := range []string{"$(", "%("} {
		if _, rest, ok := strings.Cut(value, open); ok {
			if name, _, closed := strings.Cut(rest, ")"); closed && syntax.IsName(name) {
				return open + name + ")", true
			}
		}
	}
	return "", false
}

func quoteName(s string) string {
	if syntax.IsName(strings.TrimLeft(s, "-")) {
		return `"` + s + `"`
	}
	return "this"
}
