package vobject

import (
	"slices"
	"strings"
	"time"
	"unicode/utf8"
)

// Limits on the result of expanding one calendar object.
const (
	maxInstances     = 10_000
	maxExpandedBytes = 4 * MaxBytes
)

// Expander expands recurring calendar objects into their instances within a time range (RFC 4791, section 9.6.5). Its
// total work is bounded like that of a Query. It is not safe for concurrent use.
type Expander struct {
	times    Range
	floating *Zone
	budget   workBudget
}

// NewExpander returns an Expander for a time range. Floating times are interpreted in the given zone.
func NewExpander(times Range, floating *Zone) *Expander {
	return &Expander{times, floating, maxQuerySteps}
}

// Expand returns the calendar object with one component per instance, with times in UTC and without recurrence rules.
// It returns data unchanged if the object cannot be expanded or a limit is exceeded.
func (e *Expander) Expand(data []byte) []byte {
	entry, _, err := ParseCalendar(data)
	if err != nil {
		return data
	}

	ec := newEvalContext(entry, e.floating, e.budget)
	before := ec.budget
	defer func() { e.budget -= before - max(ec.budget, 0) }()
	w := &lineWriter{}
	w.line("BEGIN:VCALENDAR")
	for _, p := range entry.Props {
		w.line(p.line)
	}

	for _, c := range entry.Children {
		if c.Name == "VTIMEZONE" {
			continue
		}

		first, start, ok := ec.time(c, "DTSTART")
		if !ok {
			w.component(c, nil)
			continue
		}

		var all []eventInstance
		complete := ec.newRecurrenceSet(c, first, start).each(&e.times, func(i eventInstance) bool {
			all = append(all, i)
			return len(all) < maxInstances
		})
		if !complete || len(all) >= maxInstances {
			return data
		}

		slices.SortFunc(all, func(a, b eventInstance) int { return a.start.Compare(b.start) })
		for _, i := range all {
			w.component(c, ec.instanceLines(c, i, start))
			if len(w.text) > maxExpandedBytes {
				return data
			}
		}
	}

	w.line("END:VCALENDAR")
	return w.text
}

// instanceLines returns the DTSTART, DTEND or DUE, and RECURRENCE-ID lines of one instance.
func (ec *evalContext) instanceLines(c *Component, i eventInstance, start dateTime) (lines []string) {
	ends := "DTEND"
	if c.Name == "VTODO" {
		ends = "DUE"
	}

	at := func(name string, date bool, moment, local time.Time) {
		if date {
			lines = append(lines, name+";VALUE=DATE:"+local.Format("20060102"))
		} else {
			lines = append(lines, name+":"+moment.UTC().Format("20060102T150405Z"))
		}
	}

	at("DTSTART", start.date, i.start, i.local)
	if c.find(ends) != nil || c.find("DURATION") != nil {
		at(ends, start.date, i.end, i.local.Add(i.end.Sub(i.start).Round(day))) // rounding undoes a change of the UTC offset
	}

	if own, stamp, ok := ec.time(c, "RECURRENCE-ID"); ok {
		// The ID has the form of the series, even if the override changes between all-day and timed.
		date := stamp.date
		local := stamp.Time
		if master := ec.masterSeries(); master != nil {
			date = master.start.date
			own, local = ec.instanceStart(*master, ec.namedZone(c.find("RECURRENCE-ID")), stamp)
		}
		at("RECURRENCE-ID", date, own, local)
	} else if slices.ContainsFunc(c.Props, isRule) || c.find("RDATE") != nil {
		at("RECURRENCE-ID", start.date, i.start, i.local)
	}
	return lines
}

// timeProps lists the properties that expansion removes or replaces with the instance's own times.
var timeProps = []string{"DTSTART", "DTEND", "DUE", "DURATION", "RRULE", "RDATE", "EXDATE", "EXRULE", "RECURRENCE-ID"}

// lineWriter builds iCalendar text from content lines.
type lineWriter struct{ text []byte }

// component writes c. If times is not nil, those lines replace the component's timeProps.
func (w *lineWriter) component(c *Component, times []string) {
	w.line("BEGIN:" + c.Name)
	for _, p := range c.Props {
		if times == nil || !slices.Contains(timeProps, p.Name) {
			w.line(p.line)
		}
	}

	for _, line := range times {
		w.line(line)
	}

	for _, part := range c.Children {
		w.component(part, nil)
	}
	w.line("END:" + c.Name)
}

// line writes a content line, folded at 75 bytes (RFC 5545, section 3.1).
func (w *lineWriter) line(text string) {
	text = strings.TrimRight(text, "\r\n")
	for limit := 75; len(text) > limit; limit = 74 {
		end := limit
		for end > limit-utf8.UTFMax && !utf8.RuneStart(text[end]) {
			end--
		}
		w.text = append(append(w.text, text[:end]...), "\r\n "...)
		text = text[end:]
	}
	w.text = append(append(w.text, text...), "\r\n"...)
}
