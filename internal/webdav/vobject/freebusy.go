package vobject

import (
	"slices"
	"strings"
	"time"
)

// FreeBusy collects the busy periods of calendar objects for a free-busy-query report (RFC 4791, section 7.10). Its
// total work is bounded like that of a Query. It is not safe for concurrent use.
type FreeBusy struct {
	times    Range
	floating *Zone
	budget   workBudget
	periods  []busyPeriod
}

// busyPeriod is a time interval with its FBTYPE, such as BUSY or BUSY-TENTATIVE.
type busyPeriod struct {
	kind       string
	start, end time.Time
}

// NewFreeBusy returns a FreeBusy for a range that has both a start and an end. Floating times are interpreted in the
// given zone.
func NewFreeBusy(times Range, floating *Zone) *FreeBusy {
	return &FreeBusy{times: times, floating: floating, budget: maxQuerySteps}
}

// Add adds the busy periods of a calendar object. It returns false if a work or size limit was exceeded, in which case
// the result is incomplete and must not be used.
func (b *FreeBusy) Add(entry *Component) bool {
	ec := newEvalContext(entry, b.floating, b.budget)
	before := ec.budget
	defer func() { b.budget -= before - max(ec.budget, 0) }()
	for _, c := range entry.Children {
		if !b.add(c, ec) || len(b.periods) > maxInstances {
			return false
		}
	}
	return true
}

func (b *FreeBusy) add(c *Component, ec *evalContext) bool {
	if c.Name == "VFREEBUSY" {
		for i := range c.Props {
			if p := &c.Props[i]; p.Name == "FREEBUSY" {
				b.addPeriods(p, ec)
			}
		}
		return ec.budget >= 0
	}

	first, start, ok := ec.time(c, "DTSTART")
	status := strings.ToUpper(c.text("STATUS"))
	if c.Name != "VEVENT" || !ok || status == "CANCELLED" || strings.EqualFold(c.text("TRANSP"), "TRANSPARENT") {
		return true
	}

	kind := "BUSY"
	if status == "TENTATIVE" {
		kind = "BUSY-TENTATIVE"
	}

	return ec.newRecurrenceSet(c, first, start).each(&b.times, func(i eventInstance) bool {
		b.addClipped(kind, i.start, i.end)
		return len(b.periods) <= maxInstances
	})
}

func (b *FreeBusy) addPeriods(p *Property, ec *evalContext) {
	kind := strings.ToUpper(p.param("FBTYPE"))
	if kind == "FREE" {
		return
	}
	if kind != "BUSY-TENTATIVE" && kind != "BUSY-UNAVAILABLE" {
		kind = "BUSY"
	}
	for text := range strings.SplitSeq(p.Value, ",") {
		if start, end, ok := ec.period(text, ec.zone(p)); ok && len(b.periods) <= maxInstances {
			b.addClipped(kind, start, end)
		}
	}
}

// addClipped adds the part of a period that lies within the range.
func (b *FreeBusy) addClipped(kind string, start, end time.Time) {
	if start.Before(b.times.Start) {
		start = b.times.Start
	}
	if end.After(b.times.End) {
		end = b.times.End
	}
	if start.Before(end) {
		b.periods = append(b.periods, busyPeriod{kind, start.UTC(), end.UTC()})
	}
}

// Encode returns the result as an iCalendar object with one VFREEBUSY component, whose DTSTAMP is now.
func (b *FreeBusy) Encode(now time.Time) []byte {
	const stamp = "20060102T150405Z"
	w := &lineWriter{}
	for _, line := range []string{
		"BEGIN:VCALENDAR", "VERSION:2.0", "PRODID:-//cohort//webdav//EN", "BEGIN:VFREEBUSY", "DTSTAMP:" + now.UTC().Format(stamp),
		"DTSTART:" + b.times.Start.UTC().Format(stamp), "DTEND:" + b.times.End.UTC().Format(stamp),
	} {
		w.line(line)
	}

	for _, p := range mergePeriods(b.periods) {
		w.line("FREEBUSY;FBTYPE=" + p.kind + ":" + p.start.Format(stamp) + "/" + p.end.Format(stamp))
	}

	w.line("END:VFREEBUSY")
	w.line("END:VCALENDAR")
	return w.text
}

// mergePeriods merges overlapping and adjacent periods of the same type, and sorts the result by start time.
func mergePeriods(periods []busyPeriod) (out []busyPeriod) {
	slices.SortFunc(periods, func(a, b busyPeriod) int {
		if a.kind != b.kind {
			return strings.Compare(a.kind, b.kind)
		}
		return a.start.Compare(b.start)
	})

	for _, p := range periods {
		if last := len(out) - 1; last >= 0 && out[last].kind == p.kind && !p.start.After(out[last].end) {
			if p.end.After(out[last].end) {
				out[last].end = p.end
			}
			continue
		}
		out = append(out, p)
	}

	slices.SortStableFunc(out, func(a, b busyPeriod) int { return a.start.Compare(b.start) })
	return out
}
