package vobject

import (
	"strings"
	"time"
)

// Range is the half-open time interval [Start, End). A zero Start or End leaves that side unbounded.
type Range struct{ Start, End time.Time }

// evalContext holds the state for evaluating one calendar object: its time zones and its work budget.
type clock struct {
	calendar *Component
	floating *Zone
	zones    map[string]*Zone // by TZID
	left     steps
}

// newEvalContext returns the context for one object. Its budget is the per-object limit or what remains of the overall
// budget, whichever is less.
func newClock(entry *Component, floating *Zone, left steps) *clock {
	return &clock{calendar: entry, floating: floating, zones: map[string]*Zone{}, left: min(mostStepsEntry, max(left, 0))}
}

// zone returns the time zone of a property. A TZID is looked up in the object's VTIMEZONE components and then in the
// system's zone database; the fallback is the floating zone.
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

// absolute converts a date-time in zone z to an absolute time.
func (k *clock) moment(s stamp, z *Zone) time.Time {
	if s.utc {
		return s.Time
	}
	return z.utc(s.Time, &k.left)
}

// time returns the first property with the given name as an absolute time and as written. ok is false if the property
// is missing or invalid.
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

// overlaps reports whether the interval [start, end) overlaps r. An empty interval overlaps r if r contains its start.
func (r *Range) overlaps(start, end time.Time) bool {
	if !r.End.IsZero() && !r.End.After(start) {
		return false
	}
	return r.Start.IsZero() || r.Start.Before(end) || !end.After(start) && !r.Start.After(start)
}

// hasValue reports whether the value of p is a time within r.
func (r *Range) hasValue(p *Property, k *clock) bool {
	s, err := parseStamp(p.Value)
	if err != nil {
		return false
	}
	at := k.moment(s, k.zone(p))
	return r.overlaps(at, at)
}

// matchesComponent reports whether any instance of c overlaps r (RFC 4791, section 9.9).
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
		return c.find("DTSTART") != nil // an invalid DTSTART is treated as a match
	}
	hit := false
	complete := k.newSeries(c, first, start).each(r, func(instance) bool {
		hit = true
		return false
	})
	return hit || !complete
}

// matchesTodo implements matchesComponent for a VTODO without DTSTART.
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

// matchesFreeBusy reports whether any FREEBUSY period of c overlaps r.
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

// period parses a PERIOD value, START/END or START/DURATION.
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
