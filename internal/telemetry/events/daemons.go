package events

import (
	"cmp"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/history"
)

// summaryInterval is the minimum time between two recorded events of one kind for a daemon in one epoch, or for a
// lock. The events in between are counted by the next one.
const summaryInterval = time.Minute

type summaryKey struct {
	kind   history.Kind
	daemon string
	epoch  uint64
	lock   string
}

// summary is the latest event of a series. Its Count is the number of events that are not recorded yet.
type summary struct {
	history.Event
	due time.Time // when the next event of the series may be recorded
}

// summarizer limits the rate of the events about daemons and locks, without losing their count. It reads no clock.
type summarizer map[summaryKey]summary

func (s summarizer) add(e history.Event) {
	key := summaryKey{kind: e.Kind, daemon: e.Daemon, epoch: e.Epoch}
	if e.Lock != "" {
		key = summaryKey{kind: e.Kind, lock: e.Lock}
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
			out, s[key] = append(out, pending.Event), summary{due: now.Add(summaryInterval)}
		}
	}
	slices.SortFunc(out, func(a, b history.Event) int {
		return cmp.Or(a.Time.Compare(b.Time), cmp.Compare(a.Daemon+a.Lock, b.Daemon+b.Lock))
	})
	return out
}
