package vobject

import "time"

// series is the DTSTART of a recurring component, with its time zone. RFC 5545 requires RECURRENCE-ID to have the same
// form as DTSTART (date, floating time or fixed time), but real clients mix the forms there and in EXDATE and RDATE.
type series struct {
	start      dateTime
	zone       *Zone
	isFloating bool // start has neither a TZID nor a Z
}

func (ec *evalContext) newSeries(c *Component, start dateTime) series {
	p := c.find("DTSTART")
	return series{start: start, zone: ec.zone(p), isFloating: !start.utc && p.tzid() == ""}
}

// namedZone returns the time zone of a property, or nil if it has no TZID.
func (ec *evalContext) namedZone(p *Property) *Zone {
	if p.tzid() == "" {
		return nil
	}
	return ec.zone(p)
}

// definedZones returns the zones of the object's VTIMEZONE components.
func (ec *evalContext) definedZones() []*Zone {
	if ec.defined == nil {
		ec.defined = []*Zone{}
		for _, c := range ec.calendar.Children {
			if c.Name == "VTIMEZONE" {
				ec.defined = append(ec.defined, ec.zoneByID(c.text("TZID")))
			}
		}
	}
	return ec.defined
}

// masterSeries returns the series of the component that the object's overrides refer to, or nil if there is none.
func (ec *evalContext) masterSeries() *series {
	if ec.masterKnown {
		return ec.master
	}

	ec.masterKnown = true
	for _, c := range ec.calendar.Children {
		if c.Name == "VTIMEZONE" || c.find("RECURRENCE-ID") != nil {
			continue
		}
		if _, start, ok := ec.time(c, "DTSTART"); ok {
			s := ec.newSeries(c, start)
			ec.master = &s
			break
		}
	}
	return ec.master
}

// instanceStart returns the start of the instance of s that a value refers to. z is the value's namedZone. If s
// is all-day, local is the date of the instance.
func (ec *evalContext) instanceStart(s series, z *Zone, value dateTime) (at, local time.Time) {
	timeOfDay := s.start.Sub(midnight(s.start.Time))
	local = value.Time
	switch {
	case s.start.date && value.utc:
		local = ec.dateOfUTC(value.Time, s.zone)
	case s.start.date:
		local = midnight(local)
	case value.date:
		local = local.Add(timeOfDay)
	case value.utc || z != nil:
		// A fixed time in a floating series is either the instance converted from the calendar's zone, or its local
		// time with a zone added.
		at = ec.absolute(value, z)
		if !s.isFloating {
			return at, local
		}
		if converted, ok := ec.localAt(at, s.zone, timeOfDay); ok {
			local = converted
		}
	}
	return ec.absolute(dateTime{Time: local, utc: s.start.utc}, s.zone), local
}

// dateOfUTC returns the date that a UTC time stands for in an all-day series. Clients write midnight of their own zone,
// so it tries z and the zones that the object defines, and otherwise takes the nearest midnight.
func (ec *evalContext) dateOfUTC(at time.Time, z *Zone) time.Time {
	if date, ok := ec.localAt(at, z, 0); ok {
		return date
	}
	for _, defined := range ec.definedZones() {
		if !ec.budget.spend(1) {
			break
		}
		if date, ok := ec.localAt(at, defined, 0); ok {
			return date
		}
	}
	return midnight(at.Add(day/2 - time.Second)) // noon belongs to its own day
}

// localAt converts an absolute time to local time in z, provided that the result has the given time of day.
func (ec *evalContext) localAt(at time.Time, z *Zone, timeOfDay time.Duration) (local time.Time, ok bool) {
	for _, shift := range []time.Duration{0, day, -day} {
		local = midnight(at.UTC()).Add(shift + timeOfDay)
		if z.utc(local, &ec.budget).Equal(at) {
			return local, true
		}
	}
	return time.Time{}, false
}
