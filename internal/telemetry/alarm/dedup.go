package alarm

import (
	"time"

	"github.com/cohortd/cohort/internal/telemetry/alarm/report"
)

const (
	burst              = 20  // distinct events that a budget admits at once; afterwards one per freq
	maxSeries          = 128 // distinct events that a budget tracks
	maxSummaryInterval = time.Hour
)

// deduplicator suppresses duplicate events and rate-limits distinct ones. The first event of a series is admitted. Its
// duplicates are counted and summarized after freq, then at doubling intervals, so an all-night storm produces only a
// few messages. The caller supplies the time and the locking.
type deduplicator struct {
	freq    time.Duration
	series  map[string]*eventSeries
	clients eventBudget // for events that clients can trigger, so that they cannot starve the others
	others  eventBudget
}

// eventBudget limits the rate and the number of distinct events.
type eventBudget struct {
	usedUntil time.Time // advances by freq per admitted event, like the level of a leaky bucket
	tracked   int       // series being tracked
}

// eventSeries tracks the duplicates of one event.
type eventSeries struct {
	budget      *eventBudget
	last        report.Event
	count       int // duplicates not yet reported
	interval    time.Duration
	nextSummary time.Time // when the next summary is due
}

func newDeduplicator(freq time.Duration) *deduplicator {
	return &deduplicator{freq: freq, series: map[string]*eventSeries{}}
}

// isClientTriggered reports whether HTTP clients can cause any number of events like e. That includes log events,
// because log lines contain request data.
func isClientTriggered(e report.Event) bool { return e.Request != nil || e.Kind == "log" }

// admission is the deduplicator's decision about an event.
type admission int

const (
	admitted admission = iota
	duplicate
	overLimit
)

func (d *deduplicator) admit(now time.Time, e report.Event) admission {
	fingerprint := e.Fingerprint()
	if s := d.series[fingerprint]; s != nil {
		s.last = e
		s.count++
		return duplicate
	}

	b := &d.others
	if isClientTriggered(e) {
		b = &d.clients
	}

	if b.usedUntil.Before(now) {
		b.usedUntil = now
	}
	if b.usedUntil.Sub(now) >= burst*d.freq || b.tracked >= maxSeries {
		return overLimit
	}

	b.usedUntil = b.usedUntil.Add(d.freq)
	b.tracked++
	d.series[fingerprint] = &eventSeries{budget: b, interval: d.freq, nextSummary: now.Add(d.freq)}
	return admitted
}

// dueSummaries returns the summaries that are due at now, or all pending ones, and the time until the next is due. It
// forgets a series that had no duplicates in its interval.
func (d *deduplicator) dueSummaries(now time.Time, all bool) (summaries []report.Event, next time.Duration) {
	next = maxSummaryInterval
	for fingerprint, s := range d.series {
		if all || !s.nextSummary.After(now) {
			if s.count == 0 {
				delete(d.series, fingerprint)
				s.budget.tracked--
				continue
			}
			s.last.Repeated = s.count
			summaries = append(summaries, s.last)
			s.interval = min(2*s.interval, max(maxSummaryInterval, d.freq))
			s.count = 0
			s.nextSummary = now.Add(s.interval)
			s.last = report.Event{}
		}
		next = min(next, s.nextSummary.Sub(now))
	}
	return summaries, next
}
