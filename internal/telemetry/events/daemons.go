package events

import (
	"cmp"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/history"
)

// summaryInterval is the minimum time between two recorded events of one kind for a daemon in one epoch, or for a
// lock or job. The events in between are counted by the next one.
const summaryInterval = time.Minute

type summaryKey struct {
	kind   history.Kind
	daemon string
	epoch  uint64
	name   string // of a lock or job
}

// summary is the latest event of a series. Its Count is the number of events that are not recorded yet.
type summary struct {
	history.Event
	due time.Time // when the next event of the series may be recorded
}

// summarized reports whether e is of a kind that can occur too often to record each one.
func summarized(e history.Event) bool {
	return e.Daemon != "" || e.Lock != "" || e.Kind == history.CronFailed
}

// summarizer limits the rate of the summarized events, without losing their count. It reads no clock.
type summarizer map[summaryKey]summary

func (s summarizer) add(e history.Event) {
	key := summaryKey{kind: e.Kind, daemon: e.Daemon, epoch: e.Epoch}
	if e.Daemon == "" {
		key = summaryKey{kind: e.Kind, name: e.Lock + e.Job}
	}
	e.Count = s[key].Count + 1
	s[key] = summary{e, s[key].due}
}

// take returns the events that are due. If all is true, it holds back none.
func (s summarizer) take(now time.Time, all bool) (out []history.Event) {
	for key, pending := range s {
		switch {
		case !all && now.Before(pending.due):
		case pending.Count == 0:
			delete(s, key)
		default:
			out = append(out, pending.Event)
			s[key] = summary{due: now.Add(summaryInterval)}
		}
	}

	slices.SortFunc(out, func(a, b history.Event) int {
		return cmp.Or(a.Time.Compare(b.Time), cmp.Compare(a.Daemon+a.Lock+a.Job, b.Daemon+b.Lock+b.Job))
	})
	return out
}
