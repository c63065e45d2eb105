package vobject

import (
	"slices"
	"strconv"
	"strings"
	"time"
	_ "time/tzdata" // for hosts without a time zone database
)

// Zone is a time zone, defined by a VTIMEZONE component or by the system's zone database. The zero value is UTC. A Zone
// caches results and is not safe for concurrent use.
type Zone struct {
	observances []observance // from a VTIMEZONE
	location    *time.Location
}

// observance is a STANDARD or DAYLIGHT subcomponent of a VTIMEZONE.
type observance struct {
	onsets []time.Time // in local time before the transition
	rule   *recurrenceRule
	years  map[int][]time.Time // cached onsets of the rule, by year
	from   time.Duration       // UTC offset before an onset
	offset time.Duration
}

// ParseZone returns the first VTIMEZONE of an iCalendar object, such as the value of the calendar-timezone property. It
// returns UTC if there is none or the object is invalid.
func ParseZone(data []byte) *Zone {
	calendar, err := parse(data)
	if err != nil {
		return &Zone{}
	}
	for _, c := range calendar.Children {
		if c.Name == "VTIMEZONE" {
			return newZone(c)
		}
	}
	return &Zone{}
}

// loadLocation returns the location that a TZID names, or nil. It accepts IANA names, Windows names, Outlook's display
// names, and IANA names after a vendor prefix such as /mozilla.org/20050126_1/.
func loadLocation(id string, budget *workBudget) *time.Location {
	if name, ok := windowsZones[id]; ok {
		id = name
	}
	if strings.HasPrefix(id, "(") {
		return locationOfDisplayName(id, budget)
	}

	const maxSegments = 3 // as in America/Argentina/Salta
	segments := strings.Split(id[max(len(id)-100, 0):], "/")
	for i := max(len(segments)-maxSegments, 0); i < len(segments) && budget.spend(100); i++ {
		name := strings.Join(segments[i:], "/")
		if name == "" || name == "Local" || name == "localtime" { // the result must not depend on the node
			continue
		}
		if location, err := time.LoadLocation(name); err == nil {
			return location
		}
		if location, err := time.LoadLocation(titleCase(name)); err == nil && strings.Contains(name, "/") {
			return location
		}
	}
	return nil
}

func newZone(c *Component) *Zone {
	z := &Zone{}
	for _, part := range c.Children {
		start, err := parseDateTime(part.text("DTSTART"))
		offset, ok := parseOffset(part.text("TZOFFSETTO"))
		if err != nil || !ok {
			continue
		}

		from, _ := parseOffset(part.text("TZOFFSETFROM"))
		o := observance{onsets: []time.Time{start.Time}, from: from, offset: offset}
		for _, p := range part.Props {
			switch p.Name {
			case "RRULE":
				if r, err := parseRule(p.Value, start.Time); err == nil {
					o.rule = r
				}
			case "RDATE":
				for text := range strings.SplitSeq(p.Value, ",") {
					if at, err := parseDateTime(text); err == nil {
						o.onsets = append(o.onsets, at.Time)
					}
				}
			}
		}
		z.observances = append(z.observances, o)
	}
	return z
}

// parseOffset parses a UTC offset such as +0100 or -053000.
func parseOffset(text string) (time.Duration, bool) {
	if len(text) != 5 && len(text) != 7 {
		return 0, false
	}

	n, err := strconv.Atoi(text[1:])
	if err != nil || (text[0] != '+' && text[0] != '-') || n < 0 {
		return 0, false
	}

	if len(text) == 5 {
		n *= 100
	}

	offset := time.Duration(n/10000)*time.Hour + time.Duration(n/100%100)*time.Minute + time.Duration(n%100)*time.Second
	if text[0] == '-' {
		offset = -offset
	}
	return offset, true
}

// utc converts a local time in z to an absolute time.
func (z *Zone) utc(local time.Time, budget *workBudget) time.Time {
	if z.location != nil {
		return time.Date(local.Year(), local.Month(), local.Day(), local.Hour(), local.Minute(), local.Second(), 0, z.location)
	}

	var latest, first time.Time
	var offset, before time.Duration
	for i := range z.observances {
		o := &z.observances[i]
		if !budget.spend(1) {
			break
		}
		if first.IsZero() || o.onsets[0].Before(first) {
			first = o.onsets[0]
			before = o.from
		}
		if onset, has := o.lastOnset(local, budget); has && (latest.IsZero() || onset.After(latest)) {
			latest = onset
			offset = o.offset
		}
	}

	if latest.IsZero() {
		offset = before
	}
	return local.Add(-offset)
}

// lastOnset returns the latest onset at or before a local time.
func (o *observance) lastOnset(local time.Time, budget *workBudget) (last time.Time, has bool) {
	if !budget.spend(len(o.onsets)) {
		return last, false
	}

	take := func(t time.Time) {
		if !t.After(local) && (!has || t.After(last)) {
			last = t
			has = true
		}
	}

	for _, t := range o.onsets {
		take(t)
	}

	if o.rule == nil || !has {
		return last, has
	}

	year := local.Year()
	if until := o.rule.until; !until.IsZero() {
		year = min(year, until.Year())
	}

	for _, t := range append(o.inYear(year-1, budget), o.inYear(year, budget)...) {
		take(t)
	}
	return last, has
}

// inYear returns the onsets of the rule in a year. The result is cached, because an object typically has many times in
// the same few years.
func (o *observance) inYear(year int, budget *workBudget) []time.Time {
	if known, ok := o.years[year]; ok {
		return known
	}

	var onsets []time.Time
	first := time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC)
	o.rule.each(first, first.AddDate(1, 0, 0).Add(-1), budget, func(t time.Time) bool {
		if !t.Before(first) && !o.rule.pastUntil(t, t.Add(-o.from)) {
			onsets = append(onsets, t)
		}
		return budget.spend(1)
	})

	if o.years == nil {
		o.years = map[int][]time.Time{}
	}
	o.years[year] = slices.Clip(onsets)
	return o.years[year]
}
