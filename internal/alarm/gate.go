package alarm

import (
	"time"

	"github.com/cohortd/cohort/internal/alarm/report"
)

const (
	burst       = 20  // distinct events that a budget admits at once; afterwards one per freq
	mostStreaks = 128 // distinct events that a budget tracks
	longestSum  = time.Hour
)

// deduplicator suppresses duplicate events and rate-limits distinct ones. The first event of a series is admitted. Its
// duplicates are counted and summarized after freq, then at doubling intervals, so an all-night storm produces only a
// few messages. The caller supplies the time and the locking.
type gate struct {
	freq    time.Duration
	streaks map[string]*streak
	clients budget // for events that clients can trigger, so that they cannot starve the others
	others  budget
}

// eventBudget limits the rate and the number of distinct events.
type budget struct {
	busy time.Time // advances by freq per admitted event, like the level of a leaky bucket
	held int       // series being tracked
}

// eventSeries tracks the duplicates of one event.
type streak struct {
	of    *budget
	last  report.Event
	count int // duplicates not yet reported
	wait  time.Duration
	until time.Time // when the next summary is due
}

func newGate(freq time.Duration) *gate { return &gate{freq: freq, streaks: map[string]*streak{}} }

// isClientTriggered reports whether HTTP clients can cause any number of events like e. That includes log events,
// because log lines contain request data.
func byClients(e report.Event) bool { return e.Request != nil || e.Kind == "log" }

// admission is the deduplicator's decision about an event.
type admission int

const (
	passes admission = iota
	counted
	tooMany
)

func (g *gate) admit(now time.Time, e report.Event) admission {
	same := e.Same()
	if s := g.streaks[same]; s != nil {
		s.last = e
		s.count++
		return counted
	}
	b := &g.others
	if byClients(e) {
		b = &g.clients
	}
	if b.busy.Before(now) {
		b.busy = now
	}
	if b.busy.Sub(now) >= burst*g.freq || b.held >= mostStreaks {
		return tooMany
	}
	b.busy = b.busy.Add(g.freq)
	b.held++
	g.streaks[same] = &streak{of: b, wait: g.freq, until: now.Add(g.freq)}
	return passes
}

// dueSummaries returns the summaries that are due at now, or all pending ones, and the time until the next is due. It
// forgets a series that had no duplicates in its interval.
func (g *gate) due(now time.Time, all bool) (sums []report.Event, next time.Duration) {
	next = longestSum
	for same, s := range g.streaks {
		if all || !s.until.After(now) {
			if s.count == 0 {
				delete(g.streaks, same)
				s.of.held--
				continue
			}
			s.last.Repeated = s.count
			sums = append(sums, s.last)
			s.wait = min(2*s.wait, max(longestSum, g.freq))
			s.count, s.until, s.last = 0, now.Add(s.wait), report.Event{}
		}
		next = min(next, s.until.Sub(now))
	}
	return sums, next
}
