package limiter

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
)

// The history covers 15 minutes, in 10 KB per limit. Two readings per step halve the error of the interpolation.
const (
	historyStep     = 10 * time.Second
	historySteps    = 90
	readingsPerStep = 2
)

// historyMethod returns the recent requests of each limit. The reply has no timestamps, so the clocks need not agree.
var historyMethod = host.Method[host.None, []api.LimitSeries]{Name: "limiter.history", Timeout: peerTimeout}

// history holds periodic readings of one limit's counters, oldest first. Requests do not access it.
type history struct {
	mu       sync.Mutex
	readings []reading
}

type reading struct {
	at               time.Time
	allowed, refused uint64
}

func (lim *limit) read() reading { return reading{time.Now(), lim.allowed.Load(), lim.refused.Load()} }

// recordHistory adds a reading to the history of each limit, and drops the oldest one if it is full.
func (l *Limiter) recordHistory() {
	for _, lim := range l.Policy().limits {
		h := &lim.history
		h.mu.Lock()
		h.readings = append(slices.Delete(h.readings, 0, max(len(h.readings)-readingsPerStep*historySteps, 0)), lim.read())
		h.mu.Unlock()
	}
}

// series returns the requests in each step, counted back from now. It interpolates between the readings, because the
// nodes take theirs at different moments, and traffic that moves to another node would otherwise be counted on both.
func (lim *limit) series() api.LimitSeries {
	lim.history.mu.Lock()
	readings := append(slices.Clone(lim.history.readings), lim.read())
	lim.history.mu.Unlock()
	s := api.LimitSeries{Name: lim.Name}
	for end := readings[len(readings)-1]; len(s.Allowed) < historySteps && end.at.After(readings[0].at); {
		start := interpolate(readings, end.at.Add(-historyStep))
		s.Allowed = append(s.Allowed, end.allowed-start.allowed)
		s.Refused = append(s.Refused, end.refused-start.refused)
		end = start
	}
	return s
}

// interpolate returns the counters at a time before the last reading. For a time before the first reading it returns that
// reading, so that the requests right after a start are in a step too.
func interpolate(readings []reading, at time.Time) reading {
	i := slices.IndexFunc(readings, func(r reading) bool { return r.at.After(at) })
	if i == 0 {
		return readings[0]
	}
	a, b := readings[i-1], readings[i]
	part := float64(at.Sub(a.at)) / float64(b.at.Sub(a.at))
	return reading{at, a.allowed + uint64(part*float64(b.allowed-a.allowed)), a.refused + uint64(part*float64(b.refused-a.refused))}
}

func (l *Limiter) localHistory(context.Context, string, host.None) (all []api.LimitSeries, _ error) {
	for _, lim := range l.Policy().limits {
		all = append(all, lim.series())
	}
	return all, nil
}

// History returns the recent requests of each limit, summed over the nodes that reply, and names the other nodes.
func (l *Limiter) History(ctx context.Context) api.LimitHistory {
	replies := historyMethod.CallAll(ctx, l.host, l.host.Members(), host.None{})
	out := api.LimitHistory{Step: historyStep, Limits: []api.LimitSeries{}, Unreachable: unreachableNodes(replies)}
	for _, r := range replies {
		for _, s := range r.Value {
			if i := slices.IndexFunc(out.Limits, func(sum api.LimitSeries) bool { return sum.Name == s.Name }); i < 0 {
				out.Limits = append(out.Limits, s)
			} else {
				out.Limits[i].Allowed = addSeries(out.Limits[i].Allowed, s.Allowed)
				out.Limits[i].Refused = addSeries(out.Limits[i].Refused, s.Refused)
			}
		}
	}
	return out
}

// addSeries adds the shorter series to the longer one, and returns that.
func addSeries(a, b []uint64) []uint64 {
	if len(a) < len(b) {
		a, b = b, a
	}
	for i, n := range b {
		a[i] += n
	}
	return a
}
