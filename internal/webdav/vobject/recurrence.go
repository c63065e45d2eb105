package vobject

import (
	"strings"
	"time"
)

// recurrenceSet enumerates the instances of a component: DTSTART plus the RRULE and RDATE occurrences, minus those that
// are excluded by EXDATE or overridden by a component with RECURRENCE-ID.
type recurrenceSet struct {
	*evalContext
	series
	c            *Component
	first        time.Time
	length       time.Duration  // in local time for an all-day component, whose days may have 23 or 25 hours
	excluded     map[int64]bool // keyed by Unix time in seconds
	excludedDays map[int64]bool // keyed by the Unix time of local midnight
}

// eventInstance is one occurrence of a component. local is its start in the time zone of DTSTART.
type eventInstance struct{ start, end, local time.Time }

// maxZoneOffset is an upper bound on the difference between local time and UTC.
const maxZoneOffset = 26 * time.Hour

// newRecurrenceSet returns the recurrence set of c. first is its DTSTART as an absolute time, and start is DTSTART as
// written.
func (ec *evalContext) newRecurrenceSet(c *Component, first time.Time, start dateTime) *recurrenceSet {
	s := &recurrenceSet{evalContext: ec, series: ec.newSeries(c, start), c: c, first: first}
	s.collectExclusions()
	if start.date {
		s.length = day
	}

	if d, err := parseDuration(c.text("DURATION")); err == nil {
		s.length = max(d, 0)
	}

	for _, name := range []string{"DTEND", "DUE"} {
		if end, written, ok := ec.time(c, name); ok && start.date && !written.utc {
			s.length = max(written.Sub(start.Time), 0)
		} else if ok {
			s.length = max(end.Sub(first), 0)
		}
	}
	return s
}

// end returns the end of the instance that starts at the given absolute and local time.
func (s *recurrenceSet) end(at, local time.Time) time.Time {
	if s.start.date {
		return s.series.zone.utc(local.Add(s.length), &s.budget)
	}
	return at.Add(s.length)
}

// each calls found for every instance that overlaps r, until found returns false. It returns false if instances may
// have been missed, because the work budget ran out or a rule is invalid.
func (s *recurrenceSet) each(r *Range, found func(eventInstance) (more bool)) (complete bool) {
	seen := map[int64]bool{}
	more := true
	try := func(start, end, local time.Time) bool {
		at := start.Unix()
		if more && !s.excluded[at] && !s.excludedDays[midnight(local).Unix()] && !seen[at] && r.overlaps(start, end) {
			seen[at] = true
			more = s.budget.spend(1) && found(eventInstance{start, end, local})
		}
		return more
	}
	if !try(s.first, s.end(s.first, s.start.Time), s.start.Time) {
		return s.budget >= 0
	}

	if moved := s.c.find("RECURRENCE-ID"); moved != nil {
		// An override with RANGE=THISANDFUTURE also moves all later instances, which may then be at any later time.
		return moved.param("RANGE") == "" || (!r.End.IsZero() && !r.End.After(s.first))
	}

	for i := range s.c.Props {
		switch p := &s.c.Props[i]; {
		case p.Name == "RDATE":
			if !s.eachRDate(p, try) {
				return s.budget >= 0
			}
		case isRule(*p):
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
	named := s.namedZone(p)
	for text := range strings.SplitSeq(p.Value, ",") {
		from, _, _ := strings.Cut(text, "/")
		at, err := parseDateTime(from)
		if err != nil {
			continue
		}

		start, end, ok := s.period(text, z)
		local := at.Time
		if !ok {
			if at.date || s.start.date || (!at.utc && named == nil) {
				start, local = s.instanceStart(s.series, named, at)
			} else {
				start = s.absolute(at, z)
			}
			end = s.end(start, local)
		}

		if !try(start, end, local) {
			return false
		}
	}
	return true
}

// eachOccurrence calls try for the occurrences of a rule near r. It returns false if the work budget ran out.
func (s *recurrenceSet) eachOccurrence(rule *recurrenceRule, r *Range, try func(start, end, local time.Time) bool) bool {
	from := rule.start
	to := time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC)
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
		at := s.absolute(dateTime{local, s.start.date, s.start.utc}, s.series.zone)
		return !rule.pastUntil(local, at) && try(at, s.end(at, local), local)
	})
}

// collectExclusions records the instances that are excluded by EXDATE or overridden by another component.
func (s *recurrenceSet) collectExclusions() {
	if s.c.find("RECURRENCE-ID") != nil || !s.budget.spend(len(s.calendar.Children)) {
		return
	}

	s.excluded = map[int64]bool{}
	s.excludedDays = map[int64]bool{}
	add := func(p *Property) {
		named := s.namedZone(p)
		for text := range strings.SplitSeq(p.Value, ",") {
			value, err := parseDateTime(text)
			switch {
			case err != nil || !s.budget.spend(1):
			case value.date && p.Name == "EXDATE":
				s.excludedDays[value.Unix()] = true
			default:
				at, _ := s.instanceStart(s.series, named, value)
				s.excluded[at.Unix()] = true
			}
		}
	}

	for i := range s.c.Props {
		if p := &s.c.Props[i]; p.Name == "EXDATE" {
			add(p)
		}
	}

	for _, other := range s.calendar.Children {
		if p := other.find("RECURRENCE-ID"); p != nil && other.Name == s.c.Name {
			add(p)
		}
	}
}

// isRule reports whether p is an RRULE with a value. Some clients write an empty one for an event that does not recur.
func isRule(p Property) bool { return p.Name == "RRULE" && strings.Trim(p.Value, "; \t") != "" }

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
