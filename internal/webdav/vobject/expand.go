package vobject

import (
	"slices"
	"strings"
	"time"
	"unicode/utf8"
)

// Bounds of what becomes of one entry.
const (
	mostInstances = 10_000
	mostExpanded  = 4 * MostBytes
)

// Expansion tells of entries by their instances in a range (RFC 4791, 9.6.5). As with a Query, its work is bounded.
type Expansion struct {
	times    Range
	floating *Zone
	left     steps
}

// NewExpansion makes an expansion. The zone is that of times without one.
func NewExpansion(times Range, floating *Zone) *Expansion {
	return &Expansion{times, floating, mostSteps}
}

// Of gives an entry with each instance as a component of its own, in UTC and without rules. What cannot be told so, or is
// too much, comes as it is. It is for one goroutine at a time.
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

// times are the lines that say when an instance is.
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

// replaced are the properties for which an instance has its own times.
var replaced = []string{"DTSTART", "DTEND", "DUE", "DURATION", "RRULE", "RDATE", "EXDATE", "EXRULE", "RECURRENCE-ID"}

// writer writes content lines.
type writer struct{ text []byte }

// component writes a component, with these lines for its times; nil: with its own.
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

// line writes a line in pieces of 75 bytes (RFC 5545, 3.1).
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
