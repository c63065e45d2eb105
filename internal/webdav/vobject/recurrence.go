package vobject

import (
	"strings"
	"time"
)

// recurrenceSet enumerates the instances of a component: DTSTART plus the RRULE and RDATE occurrences, minus those that
// are excluded by EXDATE or overridden by a component with RECURRENCE-ID.
type recurrenceSet struct {
	*evalContext
	c        *Component
	start    dateTime
	zone     *Zone
	first    time.Time
	length   time.Duration
	excluded map[int64]bool // keyed by Unix time in seconds
}

// eventInstance is one occurrence of a component. local is its start in the time zone of DTSTART.
type eventInstance struct{ start, end, local time.Time }

// maxZoneOffset is an upper bound on the difference between local time and UTC.
const maxZoneOffset = 26 * time.Hour

// newRecurrenceSet returns the recurrence set of c. first is its DTSTART as an absolute time, and start is DTSTART as
// written.
func (ec *evalContext) newRecurrenceSet(c *Component, first time.Time, start dateTime) *recurrenceSet {
	s := &recurrenceSet{evalContext: ec, c: c, start: start, zone: ec.zone(c.find("DTSTART")), first: first, excluded: ec.excluded(c)}
	if start.date {
		s.length = day
	}
	if d, err := parseDuration(c.text("DURATION")); err == nil {
		s.length = max(d, 0)
	}
	for _, name := range []string{"DTEND", "DUE"} {
		if end, _, ok := ec.time(c, name); ok {
			s.length = max(end.Sub(first), 0)
		}
	}
	return s
}

// each calls found for every instance that overlaps r, until found returns false. It returns false if instances may
// have been missed, because the work budget ran out or a rule is invalid.
func (s *recurrenceSet) each(r *Range, found func(eventInstance) (more bool)) (complete bool) {
	seen, more := map[int64]bool{}, true
	try := func(start, end, local time.Time) bool {
		at := start.Unix()
		if more && !s.excluded[at] && !seen[at] && r.overlaps(start, end) {
			seen[at] = true
			more = s.budget.spend(1) && found(eventInstance{start, end, local})
		}
		return more
	}
	if !try(s.first, s.first.Add(s.length), s.start.Time) {
		return s.budget >= 0
	}
	if moved := s.c.find("RECURRENCE-ID"); moved != nil {
		// An override with RANGE=THISANDFUTURE also moves all later instances, which may then be at any later time.
		return moved.param("RANGE") == "" || !r.End.IsZero() && !r.End.After(s.first)
	}
	for i := range s.c.Props {
		switch p := &s.c.Props[i]; p.Name {
		case "RDATE":
			if !s.eachRDate(p, try) {
				return s.budget >= 0
			}
		case "RRULE":
			if !s.budget.spend(len(p.Value) / 16) {
				return false
			}
			rule, err := parseRule(p.Value, s.start.Time)
			if err != nil || !s.eachOccurrence(rule, r, try) || s.budget < 0 {
				return false
			}
		}
	}
	return s.budget >= 0
}

// eachRDate calls try for each date, date-time or period of an RDATE, and returns false as soon as try does.
func (s *recurrenceSet) eachRDate(p *Property, try func(start, end, local time.Time) bool) bool {
	z := s.evalContext.zone(p)
	for text := range strings.SplitSeq(p.Value, ",") {
		from, _, _ := strings.Cut(text, "/")
		at, err := parseDateTime(from)
		if err != nil {
			continue
		}
		start, end, ok := s.period(text, z)
		if !ok {
			start = s.absolute(at, z)
			end = start.Add(s.length)
		}
		if !try(start, end, at.Time) {
			return false
		}
	}
	return true
}

// eachOccurrence calls try for the occurrences of a rule near r. It returns false if the work budget ran out.
func (s *recurrenceSet) eachOccurrence(rule *recurrenceRule, r *Range, try func(start, end, local time.Time) bool) bool {
	from, to := rule.start, time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC)
	if !r.Start.IsZero() {
		from = r.Start.Add(-s.length - maxZoneOffset)
	}
	if !r.End.IsZero() {
		to = r.End.Add(maxZoneOffset)
	}
	if u := rule.until; !u.IsZero() && u.Add(maxZoneOffset).Before(to) {
		to = u.Add(maxZoneOffset)
	}
	return rule.each(from, to, &s.budget, func(local time.Time) bool {
		if local.Before(from) { // a rule with COUNT is iterated from its beginning
			return true
		}
		at := s.absolute(dateTime{local, s.start.date, s.start.utc}, s.zone)
		return !rule.pastUntil(local, at) && try(at, at.Add(s.length), local)
	})
}

// excluded returns the Unix times of the instances of c that are excluded by EXDATE or overridden by another component.
func (ec *evalContext) excluded(c *Component) map[int64]bool {
	excluded := map[int64]bool{}
	if c.find("RECURRENCE-ID") != nil || !ec.budget.spend(len(ec.calendar.Children)) {
		return excluded
	}
	add := func(p *Property) {
		for text := range strings.SplitSeq(p.Value, ",") {
			if s, err := parseDateTime(text); err == nil && ec.budget.spend(1) {
				excluded[ec.absolute(s, ec.zone(p)).Unix()] = true
			}
		}
	}
	for i := range c.Props {
		if p := &c.Props[i]; p.Name == "EXDATE" {
			add(p)
		}
	}
	for _, other := range ec.calendar.Children {
		if p := other.find("RECURRENCE-ID"); p != nil && other.Name == c.Name {
			add(p)
		}
	}
	return excluded
}

// pastUntil reports whether an occurrence is later than UNTIL, which may be a date, a local time or a UTC time.
func (r *recurrenceRule) pastUntil(local, at time.Time) bool {
	switch {
	case r.until.IsZero():
		return false
	case r.until.utc:
		return at.After(r.until.Time)
	case r.until.date:
		return !local.Before(r.until.Add(day))
	}
	return local.After(r.until.Time)
}
