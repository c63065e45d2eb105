// Package monitor polls the state of a node and turns changes into alarm events: a lost quorum, nodes that join or leave,
// lord changes, daemon crashes, full listen queues and failed upstreams. Because it polls, the observed components need
// not know about alarms.
package monitor

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/alarm"
	"github.com/cohortd/cohort/internal/alarm/report"
	"github.com/cohortd/cohort/internal/gateway"
)

const (
	pollInterval        = time.Second
	quorumLostPolls     = 10 // looks without a leader until that is news: elections in good order are over long before
	crashLoopExits      = 5  // ends of a daemon that are a crash loop
	crashLoopResetPolls = 60 // looks without one after which they are forgotten
	upgradeGracePolls   = 10 // looks in which another program finds who was there before
)

// Source is the node that a Monitor observes.
type Source interface {
	// Snapshot returns the current state of the node.
	Snapshot() Snapshot
	// CheckThresholds compares the node's metrics with the alarm-metric thresholds and raises their alarms.
	CheckThresholds(now time.Time, t *alarm.Thresholds)
	// Upgrading reports whether the node is stopping for an in-place upgrade rather than for good.
	Upgrading() bool
}

// Monitor raises alarms for changes in the state of a node. Set all fields before calling Run.
type Monitor struct {
	Config  alarm.Config
	Source  Source
	Alarms  *alarm.System
	Resumed bool // the node has just been upgraded in place
	Log     *slog.Logger
}

// lookOut tells alarms what has changed around this node. It looks at what the parts show of themselves, so none of them
// has to know of alarms. It starts before the legions and ends after them: who stops a lord hears that it is one no more.
func (m *Monitor) Run(ctx context.Context, ready func()) error {
	l := &changeDetector{resumed: m.Resumed}
	thresholds := &alarm.Thresholds{All: m.Config.Thresholds}
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	if !m.Resumed {
		m.raise([]stateChange{{hook: "setup"}})
	}
	ready()
	for {
		select {
		case now := <-tick.C:
			m.raise(l.changes(m.Source.Snapshot()))
			m.Source.CheckThresholds(now, thresholds)
		case <-ctx.Done():
			m.raise(l.changes(m.Source.Snapshot()))
			if !m.Source.Upgrading() {
				m.raise([]stateChange{{hook: "death"}})
			}
			return nil
		}
	}
}

// raise raises the alarms that listen to news, and those that stand in the place of hooks of legions.
func (m *Monitor) raise(all []stateChange) {
	for _, c := range all {
		if c.event.Kind != "" {
			m.Alarms.Publish(c.event)
		}
		for _, h := range m.Config.Hooks {
			switch {
			case c.hook != h.Kind || c.legion != h.Legion && c.legion != "":
			case h.Alarm == "":
				m.Log.Info("hook", "legion", h.Legion, "hook", h.Kind, "text", h.Text)
			default:
				m.Alarms.Raise(h.Alarm, report.Event{Kind: h.Kind, Text: h.Text, Tags: map[string]string{"legion": h.Legion}}) //nolint:errcheck // config has checked the name
			}
		}
	}
}

// Snapshot is how things stand.
type Snapshot struct {
	HasLeader     map[string]bool   // by group: whether somebody leads it
	Nodes         map[string]string // others that can be reached: names by id
	Legions       map[string]LegionSnapshot
	Daemons       []daemons.Status
	FullQueues    map[string]gateway.Queue // by address: where no further clients can wait
	DownUpstreams map[string]bool          // servers behind that do not answer
}

type LegionSnapshot struct {
	Gained, Lost uint64 // lordships of this node
	Epoch        uint64
	Quorate      bool
	Members      map[string]string // others that are there: names by id
}

// stateChange is something that has changed.
type stateChange struct {
	event        report.Event // without a kind: alarms hear nothing of it
	legion, hook string       // the hook that a legion has for it; no legion: all of them
}

// changeDetector finds out what has changed from one look to the next. It has no clock: looks come at pollInterval.
type changeDetector struct {
	resumed bool // another program was there before: what daemons did then is no news

	polls           int
	last            Snapshot
	leaderlessPolls map[string]int // by group: looks without a leader since there was one
	joined          map[string]bool
	daemons         map[string]exitHistory
}

// exitHistory are those of one daemon.
type exitHistory struct {
	seen       int // as far as was looked at
	recent     int
	quietPolls int // looks since the last one
}

func (l *changeDetector) changes(now Snapshot) (all []stateChange) {
	l.polls++
	all = append(all, l.quorumChanges(now)...)
	all = append(all, l.legionChanges(now)...)
	for _, id := range slices.Sorted(maps.Keys(now.Nodes)) {
		if _, was := l.last.Nodes[id]; !was && !l.inUpgradeGrace() {
			all = append(all, stateChange{event: newEvent(alarm.NodeJoined, "node %s is there", now.Nodes[id])})
		}
	}
	for _, id := range slices.Sorted(maps.Keys(l.last.Nodes)) {
		if _, is := now.Nodes[id]; !is {
			all = append(all, stateChange{event: newEvent(alarm.NodeLeft, "node %s cannot be reached any more", l.last.Nodes[id])})
		}
	}
	all = append(all, l.daemonExits(now)...)
	for _, addr := range slices.Sorted(maps.Keys(now.FullQueues)) {
		if _, was := l.last.FullQueues[addr]; !was {
			q := now.FullQueues[addr]
			all = append(all, stateChange{event: newEvent(alarm.Backlog, "%d connections wait on %s, which has room for %d", q.Waiting, addr, q.Most)})
		}
	}
	for _, addr := range slices.Sorted(maps.Keys(now.DownUpstreams)) {
		if !l.last.DownUpstreams[addr] && !l.inUpgradeGrace() {
			all = append(all, stateChange{event: newEvent(alarm.ServerDown, "the server %s does not answer", addr)})
		}
	}
	l.last = now
	return all
}

// inUpgradeGrace says that who comes was probably there all the time.
func (l *changeDetector) inUpgradeGrace() bool { return l.resumed && l.polls <= upgradeGracePolls }

func newEvent(kind, format string, args ...any) report.Event {
	return report.Event{Kind: kind, Text: fmt.Sprintf(format, args...)}
}

func (l *changeDetector) quorumChanges(now Snapshot) (all []stateChange) {
	leaderless := map[string]int{}
	for _, group := range slices.Sorted(maps.Keys(now.HasLeader)) {
		before, known := l.leaderlessPolls[group]
		switch {
		case now.HasLeader[group]:
			leaderless[group] = 0
		case !known: // there never was one: the cluster is still to be
			continue
		default:
			leaderless[group] = before + 1
		}
		if leaderless[group] == quorumLostPolls {
			all = append(all, stateChange{event: newEvent(alarm.QuorumLost, "nobody leads the %s group: more than half of its voters must run and reach each other", group)})
		}
	}
	l.leaderlessPolls = leaderless
	return all
}

func (l *changeDetector) legionChanges(now Snapshot) (all []stateChange) {
	if l.joined == nil {
		l.joined = map[string]bool{}
	}
	for _, name := range slices.Sorted(maps.Keys(now.Legions)) {
		is, was := now.Legions[name], l.last.Legions[name]
		if is.Quorate && !l.joined[name] {
			l.joined[name] = true
			if !l.inUpgradeGrace() {
				all = append(all, stateChange{legion: name, hook: "join"})
			}
		}
		for id := range is.Members {
			if _, known := was.Members[id]; !known && !l.inUpgradeGrace() {
				all = append(all, stateChange{legion: name, hook: "node-joined"})
			}
		}
		for id := range was.Members {
			if _, here := is.Members[id]; !here {
				all = append(all, stateChange{legion: name, hook: "node-left"})
			}
		}
		gained := stateChange{newEvent(alarm.Lord, "this node is lord of %s, epoch %d", name, is.Epoch), name, "lord"}
		lost := stateChange{newEvent(alarm.Unlord, "this node is lord of %s no more", name), name, "unlord"}
		if is.Lost > was.Lost && is.Gained > is.Lost { // and lord again since
			all = append(all, lost)
		}
		if is.Gained > was.Gained {
			all = append(all, gained)
		}
		if is.Lost > was.Lost && is.Gained <= is.Lost {
			all = append(all, lost)
		}
	}
	return all
}

// daemonExits tells of daemons that have ended by themselves. One that does so again and again is told of once more, and then no
// more until it has been well for a while.
func (l *changeDetector) daemonExits(now Snapshot) (all []stateChange) {
	next := map[string]exitHistory{}
	for _, d := range now.Daemons {
		key := fmt.Sprint(d.Legion, "/", d.Epoch, "/", d.Name)
		count := d.Restarts
		if d.State == daemons.Backoff || d.State == daemons.Failed {
			count++
		}
		e, known := l.daemons[key]
		if !known && l.resumed {
			e.seen = count
		}
		added := count - e.seen
		e.seen = count
		if added <= 0 {
			if e.quietPolls++; e.quietPolls >= crashLoopResetPolls {
				e.recent = 0
			}
			next[key] = e
			continue
		}
		before := e.recent
		e.recent, e.quietPolls = e.recent+added, 0
		next[key] = e
		kind, text := alarm.DaemonCrash, fmt.Sprintf("daemon %s ended: %s", d.Name, d.LastExit)
		if e.recent >= crashLoopExits {
			kind, text = alarm.DaemonLoop, fmt.Sprintf("daemon %s ends again and again, the last time: %s", d.Name, d.LastExit)
		}
		if before < crashLoopExits {
			all = append(all, stateChange{event: daemonEvent(kind, text, d)})
		}
	}
	l.daemons = next
	return all
}

func daemonEvent(kind, text string, d daemons.Status) report.Event {
	e := report.Event{Kind: kind, Text: text, Tags: map[string]string{"daemon": d.Name}}
	if d.Legion != "" {
		e.Tags["legion"] = d.Legion
	}
	for i, line := range d.LastLines[max(len(d.LastLines)-3, 0):] {
		e.Tags[fmt.Sprintf("said_%d", i+1)] = line
	}
	return e
}
