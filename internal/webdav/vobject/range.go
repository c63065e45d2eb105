package vobject

import (
	"strings"
	"time"
)

// Range is the half-open time interval [Start, End). A zero Start or End leaves that side unbounded.
type Range struct{ Start, End time.Time }

// evalContext holds the state for evaluating one calendar object: its time zones and its work budget.
type evalContext struct {
	calendar *Component
	floating *Zone
	zones    map[string]*Zone // by TZID
	budget   workBudget

	master      *series // cached result of masterSeries
	masterKnown bool
	defined     []*Zone // cached result of definedZones
}

// newEvalContext returns the context for one object. Its budget is the per-object limit or what remains of the overall
// budget, whichever is less.
func newEvalContext(entry *Component, floating *Zone, budget workBudget) *evalContext {
	return &evalContext{calendar: entry, floating: floating, zones: map[string]*Zone{}, budget: min(maxObjectSteps, max(budget, 0))}
}

// zone returns the time zone of a property.
func (ec *evalContext) zone(p *Property) *Zone { return ec.zoneByID(p.tzid()) }

// tzid returns the TZID parameter without surrounding blanks, which are also removed from the TZID of a VTIMEZONE.
func (p *Property) tzid() string { return strings.TrimSpace(p.param("TZID")) }

// zoneByID looks up a TZID in the object's VTIMEZONE components and then in the zone database. The fallback is the
// floating zone.
func (ec *evalContext) zoneByID(id string) *Zone {
	if id == "" {
		return ec.floating
	}
	if z := ec.zones[id]; z != nil {
		return z
	}

	z := ec.floating
	if !ec.budget.spend(100 + len(ec.calendar.Children)) {
		return z
	}

	for _, c := range ec.calendar.Children {
		if c.Name == "VTIMEZONE" && c.text("TZID") == id {
			z = newZone(c)
		}
	}

	if z == ec.floating || len(z.observances) == 0 {
		if known := loadLocation(id, &ec.budget); known != nil {
			z = &Zone{location: known}
		}
	}
	ec.zones[id] = z
	return z
}

// absolute converts a date-time in zone z to an absolute time.
func (ec *evalContext) absolute(s dateTime, z *Zone) time.Time {
	if s.utc {
		return s.Time
	}
	return z.utc(s.Time, &ec.budget)
}

// time returns the first property with the given name as an absolute time and as written. ok is false if the property
// is missing or invalid.
func (ec *evalContext) time(c *Component, name string) (at time.Time, s dateTime, ok bool) {
	p := c.find(name)
	if p == nil {
		return at, s, false
	}
	s, err := parseDateTime(p.Value)
	if err != nil {
		return at, s, false
	}
	return ec.absolute(s, ec.zone(p)), s, true
}

// overlaps reports whether the interval [start, end) overlaps r. An empty interval overlaps r if r contains its start.
func (r *Range) overlaps(start, end time.Time) bool {
	if !r.End.IsZero() && !r.End.After(start) {
		return false
	}
	return r.Start.IsZero() || r.Start.Before(end) || (!end.After(start) && !r.Start.After(start))
}

// hasValue reports whether the value of p is a time within r.
func (r *Range) hasValue(p *Property, ec *evalContext) bool {
	s, err := parseDateTime(p.Value)
	if err != nil {
		return false
	}
	at := ec.absolute(s, ec.zone(p))
	return r.overlaps(at, at)
}

// matchesComponent reports whether any instance of c overlaps r (RFC 4791, section 9.9).
func (r *Range) matchesComponent(c *Component, ec *evalContext) bool {
	first, start, ok := ec.time(c, "DTSTART")
	switch {
	case ec.budget < 0:
		return true
	case c.Name == "VTODO" && !ok:
		return r.matchesTodo(c, ec)
	case c.Name == "VFREEBUSY" && (!ok || c.find("DTEND") == nil):
		return r.matchesFreeBusy(c, ec)
	case !ok:
		return c.find("DTSTART") != nil // an invalid DTSTART is treated as a match
	}

	hit := false
	complete := ec.newRecurrenceSet(c, first, start).each(r, func(eventInstance) bool {
		hit = true
		return false
	})
	return hit || !complete
}

// matchesTodo implements matchesComponent for a VTODO without DTSTART.
func (r *Range) matchesTodo(c *Component, ec *evalContext) bool {
	if due, _, ok := ec.time(c, "DUE"); ok {
		return (r.Start.IsZero() || r.Start.Before(due)) && (r.End.IsZero() || !r.End.Before(due))
	}

	created, _, hasCreated := ec.time(c, "CREATED")
	completed, _, hasCompleted := ec.time(c, "COMPLETED")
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
func (r *Range) matchesFreeBusy(c *Component, ec *evalContext) bool {
	for i := range c.Props {
		if p := &c.Props[i]; p.Name == "FREEBUSY" && r.hasPeriod(p, ec) {
			return true
		}
	}
	return false
}

func (r *Range) hasPeriod(p *Property, ec *evalContext) bool {
	for text := range strings.SplitSeq(p.Value, ",") {
		if start, end, ok := ec.period(text, ec.zone(p)); ok && r.overlaps(start, end) {
			return true
		}
	}
	return false
}

// period parses a PERIOD value, START/END or START/DURATION.
func (ec *evalContext) period(text string, z *Zone) (start, end time.Time, ok bool) {
	first, last, ok := strings.Cut(text, "/")
	from, err := parseDateTime(first)
	if !ok || err != nil {
		return start, end, false
	}
	start = ec.absolute(from, z)
	if d, err := parseDuration(last); err == nil {
		return start, start.Add(d), true
	}
	to, err := parseDateTime(last)
	return start, ec.absolute(to, z), err == nil
}
