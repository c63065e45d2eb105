package events

import (
	"cmp"
	"regexp"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/history"
)

// summaryInterval is the minimum time between two events of one kind for a daemon. The failures in between are
// reported together by the next event.
const summaryInterval = time.Minute

// Daemon is the state of a daemon on this node. It has no command line and no output, because these may contain
// secrets and every node stores the history.
type Daemon struct {
	Name, Legion string
	Epoch        uint64
	Failures     int // unplanned exits and failed starts, since the epoch or this binary started
	LastExit     string
	Unhealthy    bool
}

// plainExit matches the exit reasons that are safe to record. Any other is the error of a failed start, which may
// quote the command.
var plainExit = regexp.MustCompile(`^(exit status \d+|signal: [a-zA-Z0-9/ -]+( \(core dumped\))?)$`)

type daemonKey struct {
	name, legion string
	epoch        uint64
}

type daemonRecord struct {
	Daemon
	unreported            int
	failedAt              time.Time // when the latest failure was seen
	exit                  string    // its reason
	reportedAt, unhealthy time.Time // when the latest event of each kind was returned
}

// daemonWatcher turns successive states of the daemons into events. It reads no clock.
type daemonWatcher struct {
	resumed bool // the previous binary has reported the daemons that are unhealthy at the first observation
	records map[daemonKey]*daemonRecord
}

// observe returns the events that are due. If final is true, it holds back no failure for a later summary.
func (w *daemonWatcher) observe(now time.Time, daemons []Daemon, final bool) (out []history.Event) {
	current := map[daemonKey]*daemonRecord{}
	event := func(kind history.Kind, r *daemonRecord) history.Event {
		return history.Event{Kind: kind, Time: now, Legion: r.Legion, Daemon: r.Name, Epoch: r.Epoch}
	}
	summarize := func(r *daemonRecord) {
		if r.unreported > 0 {
			e := event(history.DaemonFailed, r)
			e.Time, e.Count, e.Detail = r.failedAt, uint64(r.unreported), r.exit
			out = append(out, e)
			r.unreported, r.reportedAt = 0, now
		}
	}
	for _, d := range daemons {
		key := daemonKey{d.Name, d.Legion, d.Epoch}
		r := cmp.Or(w.records[key], &daemonRecord{Daemon: Daemon{Unhealthy: w.resumed && d.Unhealthy}})
		before := r.Daemon
		current[key], r.Daemon = r, d
		added := d.Failures - before.Failures
		if added < 0 { // a new guardian counts from zero
			added = d.Failures
		}
		if added > 0 {
			r.unreported, r.failedAt, r.exit = r.unreported+added, now, cmp.Or(plainExit.FindString(d.LastExit), "see the node's log")
		}
		if final || now.Sub(r.reportedAt) >= summaryInterval {
			summarize(r)
		}
		if d.Unhealthy && !before.Unhealthy && now.Sub(r.unhealthy) >= summaryInterval {
			r.unhealthy = now
			out = append(out, event(history.DaemonUnhealthy, r))
		}
	}
	for key, r := range w.records {
		if current[key] == nil {
			summarize(r)
		}
	}
	w.records, w.resumed = current, w.resumed && len(daemons) == 0
	slices.SortStableFunc(out, func(a, b history.Event) int { return cmp.Or(a.Time.Compare(b.Time), cmp.Compare(a.Daemon, b.Daemon)) })
	return out
}
