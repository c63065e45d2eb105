package vobject

import (
	"strings"
	"time"
)

// Range is a time from Start on until before End. Without one of them it has no bound there.
type Range struct{ Start, End time.Time }

// clock knows when the times of one entry are.
type clock struct {
	calendar *Component
	floating *Zone
	zones    map[string]*Zone // by TZID
	left     steps
}

// newClock makes the clock of an entry, with its part of the steps that are left for all.
func newClock(entry *Component, floating *Zone, left steps) *clock {
	return &clock{calendar: entry, floating: floating, zones: map[string]*Zone{}, left: min(mostStepsEntry, max(left, 0))}
}

// zone is that of a property: a VTIMEZONE of the entry, or one that the machine knows.
func (k *clock) zone(p *Property) *Zone {
	id := p.param("TZID")
	if id == "" {
		return k.floating
	}
	if z := k.zones[id]; z != nil {
		return z
	}
	z := k.floating
	if !k.left.take(100 + len(k.calendar.Parts)) {
		return z
	}
	for _, c := range k.calendar.Parts {
		if c.Name == "VTIMEZONE" && c.text("TZID") == id {
			z = newZone(c)
		}
	}
	if z == k.floating {
		if known, err := time.LoadLocation(id); err == nil {
			z = &Zone{known: known}
		}
	}
	k.zones[id] = z
	return z
}

// moment is when a time of a property is.
func (k *clock) moment(s stamp, z *Zone) time.Time {
	if s.utc {
		return s.Time
	}
	return z.utc(s.Time, &k.left)
}

// time is the moment of the first property of the name, and whether there is one that can be read.
func (k *clock) time(c *Component, name string) (at time.Time, s stamp, ok bool) {
	p := c.find(name)
	if p == nil {
		return at, s, false
	}
	s, err := parseStamp(p.Value)
	if err != nil {
		return at, s, false
	}
	return k.moment(s, k.zone(p)), s, true
}

// overlaps says whether something from start until before end is in the range; what takes no time is at its start.
func (r *Range) overlaps(start, end time.Time) bool {
	if !r.End.IsZero() && !r.End.After(start) {
		return false
	}
	return r.Start.IsZero() || r.Start.Before(end) || !end.After(start) && !r.Start.After(start)
}

// hasValue says whether a property has a time in the range.
func (r *Range) hasValue(p *Property, k *clock) bool {
	s, err := parseStamp(p.Value)
	if err != nil {
		return false
	}
	at := k.moment(s, k.zone(p))
	return r.overlaps(at, at)
}

// meets says whether a component, with all its instances, is in the range (RFC 4791, 9.9).
func (r *Range) meets(c *Component, k *clock) bool {
	first, start, ok := k.time(c, "DTSTART")
	switch {
	case k.left < 0:
		return true
	case c.Name == "VTODO" && !ok:
		return r.meetsDue(c, k)
	case c.Name == "VFREEBUSY" && (!ok || c.find("DTEND") == nil):
		return r.meetsPeriods(c, k)
	case !ok:
		return c.find("DTSTART") != nil // nobody can say when it is
	}
	hit := false
	complete := k.newSeries(c, first, start).each(r, func(instance) bool {
		hit = true
		return false
	})
	return hit || !complete
}

// meetsDue is about a task that has no start.
func (r *Range) meetsDue(c *Component, k *clock) bool {
	if due, _, ok := k.time(c, "DUE"); ok {
		return (r.Start.IsZero() || r.Start.Before(due)) && (r.End.IsZero() || !r.End.Before(due))
	}
	created, _, hasCreated := k.time(c, "CREATED")
	completed, _, hasCompleted := k.time(c, "COMPLETED")
	switch {
	case hasCreated && hasCompleted:
		return !(created.Before(r.Start) && completed.Before(r.Start)) && (r.End.IsZero() || !r.End.Before(created) || !r.End.Before(completed))
	case hasCompleted:
		return !completed.Before(r.Start) && (r.End.IsZero() || !r.End.Before(completed))
	case hasCreated:
		return r.End.IsZero() || r.End.After(created)
	}
	return true
}

// meetsPeriods is about times that are free or busy.
func (r *Range) meetsPeriods(c *Component, k *clock) bool {
	for i := range c.Props {
		if p := &c.Props[i]; p.Name == "FREEBUSY" && r.hasPeriod(p, k) {
			return true
		}
	}
	return false
}

func (r *Range) hasPeriod(p *Property, k *clock) bool {
	for text := range strings.SplitSeq(p.Value, ",") {
		if start, end, ok := k.period(text, k.zone(p)); ok && r.overlaps(start, end) {
			return true
		}
	}
	return false
}

// period reads START/END or START/DURATION.
func (k *clock) period(text string, z *Zone) (start, end time.Time, ok bool) {
	first, last, ok := strings.Cut(text, "/")
	from, err := parseStamp(first)
	if !ok || err != nil {
		return start, end, false
	}
	start = k.moment(from, z)
	if d, err := parseDuration(last); err == nil {
		return start, start.Add(d), true
	}
	to, err := parseStamp(last)
	return start, k.moment(to, z), err == nil
}
