package alarm

import (
	"time"

	"github.com/cohortd/cohort/internal/alarm/report"
)

const (
	burst       = 20  // different events of a budget that pass at once; after that one in each freq
	mostStreaks = 128 // different events of a budget that are remembered
	longestSum  = time.Hour
)

// gate decides which events are told. The first of equal ones passes; the others are counted, and their number is told
// after freq, then after twice that, and so on: a storm of a night comes to a handful of messages. It knows no clock.
type gate struct {
	freq    time.Duration
	streaks map[string]*streak
	clients budget // of what they can cause: they must not use up that of the others
	others  budget
}

// budget bounds different events.
type budget struct {
	busy time.Time // the time that is used up by what has passed
	held int       // streaks
}

// streak is a number of equal events.
type streak struct {
	of    *budget
	last  report.Event
	count int // that were not told
	wait  time.Duration
	until time.Time // when they are
}

func newGate(freq time.Duration) *gate { return &gate{freq: freq, streaks: map[string]*streak{}} }

// byClients says whether clients can cause as many events like this one as they want. Lines of the log have what requests say.
func byClients(e report.Event) bool { return e.Request != nil || e.Kind == "log" }

// admission is what becomes of an event.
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

// due gives the sums that are to be told now, or all there are, and the time until the next one.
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
