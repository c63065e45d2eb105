package router

import (
	"slices"
	"strings"

	"github.com/cohortd/cohort/router/internal/pcre"
)

// Redirects and file names check the text that a client has chosen. A rule can copy such text to a variable first, so addvar:
// records how it has put the value together, and [Template.inlineCopies] replaces the variable with those segments.

// groupOrigin says what a capture group holds.
type groupOrigin struct {
	client    bool   // text that the client chooses, other than the Host
	target    bool   // a part of the path or the request target
	isName    bool   // the pattern allows no slash in it
	condition string // the rule's test, if that is a condition, which may read a copy
}

// traceGroups records the origin of each capture group in t.
func (s *RuleScope) traceGroups(t Template) Template {
	origin := groupOrigin{client: s.rule.readsClientText(), target: s.rule.readsTarget()}
	pattern := s.rule.Test
	if s.rule.Kind != KindMatch {
		origin.condition, pattern, _ = strings.Cut(s.rule.Test, ";")
	}

	for i := range t.segments {
		if segment := &t.segments[i]; segment.group > 0 {
			origin.isName = pcre.GroupExcludes(pattern, segment.group-1, '/')
			segment.origin = new(origin)
		}
	}
	return t
}

// readsTarget reports whether the rule tests the path or the request target.
func (r Rule) readsTarget() bool {
	if r.Kind == KindMatch {
		return r.Subject == "" || r.Subject == "uri"
	}
	return strings.Contains(r.Test, "PATH_INFO") || strings.Contains(r.Test, "REQUEST_URI")
}

// readsClientText reports whether the rule tests text that the client chooses, other than the Host.
func (r Rule) readsClientText() bool {
	if r.Kind == KindMatch {
		return r.Subject != "host"
	}

	test := strings.ReplaceAll(r.Test, "HTTP_HOST", "")
	isTested := func(name string) bool { return strings.Contains(test, name) }
	return r.readsTarget() || slices.ContainsFunc([]string{"QUERY_STRING", "qs[", "cookie[", "HTTP_"}, isTested)
}

// isTargetText reports whether the segment is the request's path or target, or a part of it.
func (s *templateSegment) isTargetText(r *Request) bool {
	if s.origin != nil {
		return s.origin.target || r.readsCopy(s.origin.condition, (*templateSegment).isTargetText)
	}
	return s.isURLPath()
}

// isClientText reports whether the segment comes from the target, a cookie or a header other than Host.
func (s *templateSegment) isClientText(r *Request) bool {
	if s.origin != nil {
		return s.origin.client || r.readsCopy(s.origin.condition, (*templateSegment).isClientText)
	}

	isPair := strings.HasPrefix(s.source, "qs[") || strings.HasPrefix(s.source, "cookie[")
	isHeader := strings.HasPrefix(s.source, "HTTP_") && !isHostVar(s.source)
	return s.isURLPath() || s.source == "QUERY_STRING" || isPair || isHeader
}

// readsCopy reports whether a condition reads a copy that has a segment for which is holds.
func (r *Request) readsCopy(condition string, is func(*templateSegment, *Request) bool) bool {
	if condition == "" {
		return false
	}

	for i, v := range r.vars {
		segments, _ := r.Value(copyKey(i)).([]templateSegment)
		if segments == nil || !readsVar(condition, v.name) {
			continue
		}
		if slices.ContainsFunc(segments, func(s templateSegment) bool { return is(&s, r) }) {
			return true
		}
	}
	return false
}

// copyKey is the key of a request value: the segments of the variable at that index of Request.vars. Each has a copiedText.
type copyKey int

// copiedText is the expansion of a segment at the time when a rule copied it to a variable.
type copiedText struct {
	text      string
	mask      decodedMask
	setByRule bool // see templateSegment.isSetByRule
}

// recordCopy records the segments of t for the variable that is added next, if any of them is the client's text.
func (r *Request) recordCopy(t Template) {
	t = t.inlineCopies(r)
	if !slices.ContainsFunc(t.segments, func(s templateSegment) bool { return s.isClientText(r) }) {
		return
	}

	segments := slices.Clone(t.segments)
	for i := range segments {
		s := &segments[i]
		s.copied = &copiedText{text: s.expand(r), setByRule: s.isSetByRule(r)}
		if s.origin != nil && s.origin.condition != "" {
			s.origin = &groupOrigin{client: s.isClientText(r), target: s.isTargetText(r), isName: s.origin.isName}
		}
	}
	r.SetValue(copyKey(len(r.vars)), segments)
}

// copyOf returns the segments of the named variable, or nil unless it holds a copy of the client's text.
func (r *Request) copyOf(name string) []templateSegment {
	for i, v := range slices.Backward(r.vars) {
		if v.name == name {
			segments, _ := r.Value(copyKey(i)).([]templateSegment)
			return segments
		}
	}
	return nil
}

// inlineCopies returns a template with the same expansion for r, in which each copy is replaced by its segments.
func (t Template) inlineCopies(r *Request) Template {
	isCopy := func(s templateSegment) bool { return s.get != nil && r.copyOf(s.source) != nil }
	if !slices.ContainsFunc(t.segments, isCopy) {
		return t
	}

	var all []templateSegment
	for i, segment := range t.segments {
		if !isCopy(segment) {
			all = append(all, segment)
			continue
		}

		// The text comes from the variable, because ${lower[NAME]} changes it.
		text, mask := Template{t.segments[i : i+1]}.expandMasked(r)
		from := 0
		for _, part := range r.copyOf(segment.source) {
			to := min(from+len(part.copied.text), len(text))
			part.copied = &copiedText{text: text[from:to], mask: mask.slice(from, to), setByRule: part.copied.setByRule}
			all = append(all, part)
			from = to
		}
	}
	return Template{all}
}
