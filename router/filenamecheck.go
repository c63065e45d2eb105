package router

import (
	"regexp/syntax"
	"strings"
)

// noticeSiblingAccess gives a notice if a capture group can extend the name of the fixed directory, as in /srv/w$1. A name that
// ends in punctuation, such as /srv/thumb-$1, is meant to be extended.
func (s *RuleScope) noticeSiblingAccess(t fileTemplate) {
	if len(t.segments) < 2 || t.segments[1].group == 0 {
		return
	}
	dir := t.segments[0].literal
	if dir == "" || strings.ContainsAny(dir[len(dir)-1:], "/-_.") {
		return
	}

	group := t.segments[1].group - 1
	if s.rule.groupMayLackSlash(group) {
		s.Noticef("%s: $%d need not begin with a slash, so a request can also reach %s-other; write %[3]s/$%[2]d", s.Name, group, dir)
	}
}

// lookarounds turns assertions that package syntax lacks into plain groups, which keeps the numbers of the capture groups.
var lookarounds = strings.NewReplacer("(?=", "(?:", "(?!", "(?:", "(?<=", "(?:", "(?<!", "(?:", "(?>", "(?:")

// groupMayLackSlash reports whether a capture group of the rule's test can begin with a character other than a slash. It
// reports false for a pattern that it cannot analyze.
func (r Rule) groupMayLackSlash(group int) bool {
	source := r.Test
	if r.Kind != KindMatch {
		_, source, _ = strings.Cut(r.Test, ";")
	}
	pattern, err := syntax.Parse(lookarounds.Replace(source), syntax.Perl)
	if err != nil {
		return false
	}

	whole := &syntax.Regexp{Op: syntax.OpCapture, Sub: []*syntax.Regexp{pattern}}
	if r.pathPattern() != nil && beginsSubject(whole, group) {
		return false
	}
	capture := findGroup(whole, group)
	if capture == nil {
		return false
	}
	other, _ := firstCharacter(capture)
	return other
}

// findGroup returns the capture group of re that has the given number, or nil.
func findGroup(re *syntax.Regexp, group int) *syntax.Regexp {
	if re.Op == syntax.OpCapture && re.Cap == group {
		return re
	}
	for _, sub := range re.Sub {
		if found := findGroup(sub, group); found != nil {
			return found
		}
	}
	return nil
}

// beginsSubject reports whether the group captures from the start of the subject, as in ^(\S+) and (.*).
func beginsSubject(re *syntax.Regexp, group int) bool {
	found := false
	anchored := false
	for re.Op == syntax.OpCapture || re.Op == syntax.OpConcat {
		found = found || (re.Op == syntax.OpCapture && re.Cap == group)
		first := re.Sub[0]
		if re.Op == syntax.OpConcat && first.Op == syntax.OpBeginText {
			anchored = true
			first = re.Sub[1]
		}
		re = first
	}

	repeats := re.Op == syntax.OpStar || re.Op == syntax.OpPlus
	return found && (anchored || (repeats && re.Sub[0].Op == syntax.OpAnyCharNotNL))
}

// firstCharacter reports whether a match of re can begin with a character other than a slash, and whether it can be empty.
func firstCharacter(re *syntax.Regexp) (other, empty bool) {
	switch re.Op {
	case syntax.OpLiteral:
		return re.Rune[0] != '/', false
	case syntax.OpCharClass, syntax.OpAnyChar, syntax.OpAnyCharNotNL:
		return true, false
	case syntax.OpConcat:
		for _, sub := range re.Sub {
			if other, empty = firstCharacter(sub); other || !empty {
				break
			}
		}
		return other, empty
	}

	optional := re.Op == syntax.OpStar || re.Op == syntax.OpQuest || (re.Op == syntax.OpRepeat && re.Min == 0)
	empty = optional || len(re.Sub) == 0
	for _, sub := range re.Sub {
		subOther, subEmpty := firstCharacter(sub)
		other = other || subOther
		empty = empty || subEmpty
	}
	return other, empty
}
