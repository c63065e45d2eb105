package config

import (
	"fmt"
	"iter"
	"strings"

	"github.com/cohortd/cohort/internal/config/syntax"
)

// expandReferences sends all values through the three passes, one after the other: $(NAME), @(FILE), %(name). What one
// puts in, the next may find something in.
func (pp *preprocessor) expandReferences(entries []entry) []entry {
	for _, pass := range pp.expanders(entries) {
		for i, e := range entries {
			entries[i].value = pass.expand(e, e.value)
		}
	}
	return entries
}

// expanders are made one by one, since the last one looks at what the others left.
func (pp *preprocessor) expanders(entries []entry) iter.Seq2[int, *referenceExpander] {
	return func(yield func(int, *referenceExpander) bool) {
		_ = yield(0, pp.envExpander()) && yield(1, pp.fileExpander()) && yield(2, pp.placeholderExpander(entries))
	}
}

// envExpander replaces $(NAME) by the environment variable. One that is not set stays as it is written.
func (pp *preprocessor) envExpander() *referenceExpander {
	return pp.newExpander("$(", func(e entry, name string) (string, bool) {
		value, found := pp.env(name)
		if !found && pp.warnIfUndefined(e, name) {
			pp.noticeOnce("$("+name, e.position, "the environment variable %s is not set: $(%s) stays as it is written", name, name)
		}
		return value, found
	})
}

// fileExpander replaces @(FILE) by what stands in the file, without the last line break.
func (pp *preprocessor) fileExpander() *referenceExpander {
	return pp.newExpander("@(", func(e entry, file string) (string, bool) {
		if strings.Contains(file, "://") {
			pp.failOnce("@("+file, e.position, fmt.Errorf("%s: %s %w", syntax.Label(e.key), truncate(file), errURL))
			return "", false
		}
		text, err := readLimited(file, maxValueSize)
		if err != nil {
			pp.failOnce("@("+file, e.position, fmt.Errorf("%s: %s %w", syntax.Label(e.key), truncate(file), err))
			return "", false
		}
		text = strings.TrimSuffix(strings.TrimSuffix(text, "\n"), "\r")
		return text, true
	})
}

// placeholderExpander replaces %(name) by the first value that any option or unknown key of that name was given,
// wherever it stands; the command line comes before the file. A name that nobody defines stays as it is
// written.
func (pp *preprocessor) placeholderExpander(entries []entry) *referenceExpander {
	first := make(map[string]string, len(entries))
	for _, fromCommandLine := range []bool{true, false} {
		for _, e := range entries {
			if _, found := first[e.key]; !found && e.fromCommandLine() == fromCommandLine {
				first[e.key] = e.value
			}
		}
	}
	lookup := func(name string) (string, bool) {
		pp.used[name] = true
		value, found := first[name]
		return value, found
	}
	names := pp.newExpander("%(", nil)
	names.lookup = func(e entry, name string) (string, bool) {
		if strings.Contains(name, " ") {
			return evalArithmetic(name, func(operand string) (string, bool) {
				if _, found := lookup(operand); !found {
					if pp.warnIfUndefined(e, operand) {
						pp.noticeOnce("%("+operand, e.position, "nothing defines %s, so it counts for nothing in %%(%s)", operand, truncate(name))
					}
					return "", false
				}
				return names.resolve(e, operand)
			})
		}
		value, found := lookup(name)
		if !found && pp.warnIfUndefined(e, name) {
			pp.noticeOnce("%("+name, e.position, "nothing defines %s: %%(%s) stays as it is written", name, name)
		}
		return value, found
	}
	return names
}

// warnIfUndefined tells whether a name that nothing defines is worth a word: log-format is full of %(name) that stand for
// something else.
func (pp *preprocessor) warnIfUndefined(e entry, name string) bool {
	o, isOption := pp.options[e.key]
	return syntax.IsName(name) && isOption && !o.template && !e.placeholder
}

// referenceExpander holds the values that one kind of reference can have. Each is expanded once.
type referenceExpander struct {
	*preprocessor
	prefix        string // what a reference begins with; ")" ends it
	lookup        func(e entry, name string) (string, bool)
	cache         map[string]string
	inProgress    map[string]bool // names that are just being expanded
	insertedBytes int             // bytes put in
}

func (pp *preprocessor) newExpander(open string, raw func(e entry, name string) (string, bool)) *referenceExpander {
	return &referenceExpander{preprocessor: pp, prefix: open, lookup: raw, cache: map[string]string{}, inProgress: map[string]bool{}}
}

// expand replaces every reference in a value, the innermost first. e is the entry that wants to know.
func (s *referenceExpander) expand(e entry, value string) string {
	// What begins before settled stays, and what was put in before from is expanded already: only its end
	// may still be the beginning of another reference.
	for settled, from, replaced := 0, 0, 0; replaced < maxSubstitutions && len(value) < maxValueSize; {
		end := strings.IndexByte(value[from:], ')')
		if end < 0 {
			return value
		}
		end += from
		start := strings.LastIndex(value[:end], s.prefix)
		if start < settled {
			settled, from = end+1, end+1
			continue
		}
		end = closingParen(value, start+len(s.prefix), end)
		replacement, found := s.resolve(e, value[start+len(s.prefix):end])
		if !found {
			settled, from = end+1, end+1
			continue
		}
		if s.insertedBytes += len(replacement); s.insertedBytes > maxTotalBytes {
			s.failOnce("too much", e.position, fmt.Errorf("%s: all that is put in for %s...) has more than %d MiB", syntax.Label(e.key), s.prefix, maxTotalBytes>>20))
			return value
		}
		value = value[:start] + replacement + value[end+1:]
		from = start + len(replacement)
		replaced++
	}
	s.failOnce("too long "+e.position.String(), e.position, fmt.Errorf("%s: what it names makes it too long", syntax.Label(e.key)))
	return value[:min(len(value), maxValueSize)]
}

const (
	maxSubstitutions  = 1000    // in one value
	maxValueSize      = 1 << 16 // in bytes; placeholders that double each other get there soon
	maxReferenceDepth = 100     // placeholders that name each other in a chain
)

// closingParen finds the parenthesis that closes a reference whose name begins at start; the first one in it is at end.
// A name may have parentheses itself, as paths do.
func closingParen(value string, start, end int) int {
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

// resolve gives the expanded value of a name.
func (s *referenceExpander) resolve(e entry, name string) (string, bool) {
	if value, found := s.cache[name]; found {
		return value, true
	}
	if s.inProgress[name] {
		s.failOnce("endless "+name, e.position, fmt.Errorf("%s: %s%s) leads back to itself", syntax.Label(e.key), s.prefix, truncate(name)))
		return "", false
	}
	if len(s.inProgress) > maxReferenceDepth {
		s.failOnce("deep "+s.prefix, e.position, fmt.Errorf("%s: %s%s) is too deep: %d names lead to it", syntax.Label(e.key), s.prefix, truncate(name), maxReferenceDepth))
		return "", false
	}
	s.inProgress[name] = true
	defer delete(s.inProgress, name)
	value, found := s.lookup(e, name)
	if !found {
		return "", false
	}
	value = s.expand(e, value)
	s.cache[name] = value
	return value, true
}

// firstUnresolved gives the first $(NAME) or %(name) that nothing defined.
func firstUnresolved(value string) (reference string, found bool) {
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
