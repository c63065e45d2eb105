package vobject

import (
	"slices"
	"strings"
	"time"
	"unicode/utf8"
)

// Limits on the result of expanding one calendar object.
const (
	mostInstances = 10_000
	mostExpanded  = 4 * MostBytes
)

// Expander expands recurring calendar objects into their instances within a time range (RFC 4791, section 9.6.5). Its
// total work is bounded like that of a Query. It is not safe for concurrent use.
type Expansion struct {
	times    Range
	floating *Zone
	left     steps
}

// NewExpander returns an Expander for a time range. Floating times are interpreted in the given zone.
func NewExpansion(times Range, floating *Zone) *Expansion {
	return &Expansion{times, floating, mostSteps}
}

// Expand returns the calendar object with one component per instance, with times in UTC and without recurrence rules.
// It returns data unchanged if the object cannot be expanded or a limit is exceeded.
func (e *Expansion) Of(data []byte) []byte {
	entry, _, err := Calendar(data)
	if err != nil {
		return data
	}
	k := newClock(entry, e.floating, e.left)
	before := k.left
	defer func() { e.left -= before - max(k.left, 0) }()
	w := &writer{}
	w.line("BEGIN:VCALENDAR")
	for _, p := range entry.Props {
		w.line(p.line)
	}
	for _, c := range entry.Parts {
		if c.Name == "VTIMEZONE" {
			continue
		}
		first, start, ok := k.time(c, "DTSTART")
		if !ok {
			w.component(c, nil)
			continue
		}
		var all []instance
		complete := k.newSeries(c, first, start).each(&e.times, func(i instance) bool {
			all = append(all, i)
			return len(all) < mostInstances
		})
		if !complete || len(all) >= mostInstances {
			return data
		}
		slices.SortFunc(all, func(a, b instance) int { return a.start.Compare(b.start) })
		for _, i := range all {
			if w.component(c, k.times(c, i, start)); len(w.text) > mostExpanded {
				return data
			}
		}
	}
	w.line("END:VCALENDAR")
	return w.text
}

// instanceLines returns the DTSTART, DTEND or DUE, and RECURRENCE-ID lines of one instance.
func (k *clock) times(c *Component, i instance, start stamp) (lines []string) {
	ends := "DTEND"
	if c.Name == "VTODO" {
		ends = "DUE"
	}
	at := func(name string, moment, local time.Time) {
		if start.date {
			lines = append(lines, name+";VALUE=DATE:"+local.Format("20060102"))
		} else {
			lines = append(lines, name+":"+moment.UTC().Format("20060102T150405Z"))
		}
	}
	at("DTSTART", i.start, i.local)
	if c.find(ends) != nil || c.find("DURATION") != nil {
		at(ends, i.end, i.local.Add(i.end.Sub(i.start)))
	}
	if own, stamp, ok := k.time(c, "RECURRENCE-ID"); ok {
		at("RECURRENCE-ID", own, stamp.Time)
	} else if c.find("RRULE") != nil || c.find("RDATE") != nil {
		at("RECURRENCE-ID", i.start, i.local)
	}
	return lines
}

// timeProps lists the properties that expansion removes or replaces with the instance's own times.
var replaced = []string{"DTSTART", "DTEND", "DUE", "DURATION", "RRULE", "RDATE", "EXDATE", "EXRULE", "RECURRENCE-ID"}

// lineWriter builds iCalendar text from content lines.
type writer struct{ text []byte }

// component writes c. If times is not nil, those lines replace the component's timeProps.
func (w *writer) component(c *Component, times []string) {
	w.line("BEGIN:" + c.Name)
	for _, p := range c.Props {
		if times == nil || !slices.Contains(replaced, p.Name) {
			w.line(p.line)
		}
	}
	for _, line := range times {
		w.line(line)
	}
	for _, part := range c.Parts {
		w.component(part, nil)
	}
	w.line("END:" + c.Name)
}

// line writes a content line, folded at 75 bytes (RFC 5545, section 3.1).
func (w *writer) line(text string) {
	text = strings.TrimRight(text, "\r\n")
	for most := 75; len(text) > most; most = 74 {
		end := most
		for end > most-utf8.UTFMax && !utf8.RuneStart(text[end]) {
			end--
		}
		w.text = append(append(w.text, text[:end]...), "\r\n "...)
		text = text[end:]
	}
	w.text = append(append(w.text, text...), "\r\n"...)
}
