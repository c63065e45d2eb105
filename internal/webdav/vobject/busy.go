package vobject

import (
	"slices"
	"strings"
	"time"
)

// FreeBusy collects the busy periods of calendar objects for a free-busy-query report (RFC 4791, section 7.10). Its
// total work is bounded like that of a Query. It is not safe for concurrent use.
type Busy struct {
	times    Range
	floating *Zone
	left     steps
	periods  []period
}

// busyPeriod is a time interval with its FBTYPE, such as BUSY or BUSY-TENTATIVE.
type period struct {
	kind       string
	start, end time.Time
}

// NewFreeBusy returns a FreeBusy for a range that has both a start and an end. Floating times are interpreted in the
// given zone.
func NewBusy(times Range, floating *Zone) *Busy {
	return &Busy{times: times, floating: floating, left: mostSteps}
}

// Add adds the busy periods of a calendar object. It returns false if a work or size limit was exceeded, in which case
// the result is incomplete and must not be used.
func (b *Busy) Add(entry *Component) bool {
	k := newClock(entry, b.floating, b.left)
	before := k.left
	defer func() { b.left -= before - max(k.left, 0) }()
	for _, c := range entry.Parts {
		if !b.add(c, k) || len(b.periods) > mostInstances {
			return false
		}
	}
	return true
}

func (b *Busy) add(c *Component, k *clock) bool {
	if c.Name == "VFREEBUSY" {
		for i := range c.Props {
			if p := &c.Props[i]; p.Name == "FREEBUSY" {
				b.addPeriods(p, k)
			}
		}
		return k.left >= 0
	}
	first, start, ok := k.time(c, "DTSTART")
	status := strings.ToUpper(c.text("STATUS"))
	if c.Name != "VEVENT" || !ok || status == "CANCELLED" || strings.EqualFold(c.text("TRANSP"), "TRANSPARENT") {
		return true
	}
	kind := "BUSY"
	if status == "TENTATIVE" {
		kind = "BUSY-TENTATIVE"
	}
	return k.newSeries(c, first, start).each(&b.times, func(i instance) bool {
		b.take(kind, i.start, i.end)
		return len(b.periods) <= mostInstances
	})
}

func (b *Busy) addPeriods(p *Property, k *clock) {
	kind := strings.ToUpper(p.param("FBTYPE"))
	if kind == "FREE" {
		return
	}
	if kind != "BUSY-TENTATIVE" && kind != "BUSY-UNAVAILABLE" {
		kind = "BUSY"
	}
	for text := range strings.SplitSeq(p.Value, ",") {
		if start, end, ok := k.period(text, k.zone(p)); ok && len(b.periods) <= mostInstances {
			b.take(kind, start, end)
		}
	}
}

// addClipped adds the part of a period that lies within the range.
func (b *Busy) take(kind string, start, end time.Time) {
	if start.Before(b.times.Start) {
		start = b.times.Start
	}
	if end.After(b.times.End) {
		end = b.times.End
	}
	if start.Before(end) {
		b.periods = append(b.periods, period{kind, start.UTC(), end.UTC()})
	}
}

// Encode returns the result as an iCalendar object with one VFREEBUSY component, whose DTSTAMP is now.
func (b *Busy) Text(now time.Time) []byte {
	const stamp = "20060102T150405Z"
	w := &writer{}
	for _, line := range []string{
		"BEGIN:VCALENDAR", "VERSION:2.0", "PRODID:-//cohort//webdav//EN", "BEGIN:VFREEBUSY", "DTSTAMP:" + now.UTC().Format(stamp),
		"DTSTART:" + b.times.Start.UTC().Format(stamp), "DTEND:" + b.times.End.UTC().Format(stamp),
	} {
		w.line(line)
	}
	for _, p := range merged(b.periods) {
		w.line("FREEBUSY;FBTYPE=" + p.kind + ":" + p.start.Format(stamp) + "/" + p.end.Format(stamp))
	}
	w.line("END:VFREEBUSY")
	w.line("END:VCALENDAR")
	return w.text
}

// mergePeriods merges overlapping and adjacent periods of the same type, and sorts the result by start time.
func merged(periods []period) (out []period) {
	slices.SortFunc(periods, func(a, b period) int {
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
	slices.SortStableFunc(out, func(a, b period) int { return a.start.Compare(b.start) })
	return out
}
