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
	quorumLostPolls     = 10 // polls without a leader before quorum-lost; normal elections are much shorter
	crashLoopExits      = 5  // exits of a daemon that count as a crash loop
	crashLoopResetPolls = 60 // polls without an exit that reset that count
	upgradeGracePolls   = 10 // polls after an upgrade during which peers are being rediscovered
)

// Source is the node that a Monitor observes.
type Source interface {
	// Snapshot returns the current state of the node.
	Snapshot() Snapshot
	// CheckThresholds compares the node's metrics with the alarm-metric thresholds and raises their alarms.
	CheckThresholds(now time.Time, t *alarm.ThresholdMonitor)
	// Upgrading reports whether the node is stopping for an in-place upgrade rather than for good.
	Upgrading() bool
}

// Monitor raises alarms for changes in the state of a node. Set all fields before calling Run.
type Monitor struct {
	Config  alarm.Config
	Source  Source
	Alarms  *alarm.Manager
	Resumed bool // the node has just been upgraded in place
	Log     *slog.Logger
}

// Run polls the source once per second and raises alarms for the changes, until ctx is done. It polls a last time
// before it returns. Start it before the legions and stop it after them, so that a shutdown raises the unlord alarm.
func (m *Monitor) Run(ctx context.Context, ready func()) error {
	l := &changeDetector{resumed: m.Resumed}
	thresholds := &alarm.ThresholdMonitor{Thresholds: m.Config.Thresholds}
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

// raise publishes the event of each change, and fires the alarm and log hooks that legions have configured for it.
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
				m.Alarms.Raise(h.Alarm, report.Event{Kind: h.Kind, Text: h.Text, Tags: map[string]string{"legion": h.Legion}}) //nolint:errcheck // the name was validated with the configuration
			}
		}
	}
}

// Snapshot is the state of a node at one poll.
type Snapshot struct {
	HasLeader     map[string]bool   // by raft group name
	Nodes         map[string]string // names of the other reachable nodes, by ID
	Legions       map[string]LegionSnapshot
	Daemons       []daemons.Status
	FullQueues    map[string]gateway.AcceptQueue // listen queues that are full, by address
	DownUpstreams map[string]bool                // addresses of the upstreams that are down
}

// LegionSnapshot is the state of one legion at one poll.
type LegionSnapshot struct {
	Gained, Lost uint64 // lordships that this node has gained and lost so far
	Epoch        uint64
	Quorate      bool
	Members      map[string]string // names of the other live members, by ID
}

// stateChange is one difference between two snapshots.
type stateChange struct {
	event        report.Event // not published if its Kind is empty
	legion, hook string       // the legion hook to fire; an empty legion means all legions
}

// changeDetector compares consecutive snapshots. It has no clock and measures time in polls.
type changeDetector struct {
	resumed bool // after an upgrade, earlier daemon exits are not reported again

	polls           int
	last            Snapshot
	leaderlessPolls map[string]int // by raft group: polls since it last had a leader
	joined          map[string]bool
	daemons         map[string]exitHistory
}

// exitHistory tracks the exits of one daemon, to detect crash loops.
type exitHistory struct {
	seen       int // total exits at the last poll
	recent     int
	quietPolls int // polls since the last exit
}

func (l *changeDetector) changes(now Snapshot) (all []stateChange) {
	l.polls++
	all = append(all, l.quorumChanges(now)...)
	all = append(all, l.legionChanges(now)...)
	for _, id := range slices.Sorted(maps.Keys(now.Nodes)) {
		if _, was := l.last.Nodes[id]; !was && !l.inUpgradeGrace() {
			all = append(all, stateChange{event: newEvent(alarm.NodeJoined, "node %s joined", now.Nodes[id])})
		}
	}
	for _, id := range slices.Sorted(maps.Keys(l.last.Nodes)) {
		if _, is := now.Nodes[id]; !is {
			all = append(all, stateChange{event: newEvent(alarm.NodeLeft, "node %s is unreachable", l.last.Nodes[id])})
		}
	}
	all = append(all, l.daemonExits(now)...)
	for _, addr := range slices.Sorted(maps.Keys(now.FullQueues)) {
		if _, was := l.last.FullQueues[addr]; !was {
			q := now.FullQueues[addr]
			all = append(all, stateChange{event: newEvent(alarm.Backlog, "listen queue is full: %d connections waiting on %s (limit %d)", q.Waiting, addr, q.Max)})
		}
	}
	for _, addr := range slices.Sorted(maps.Keys(now.DownUpstreams)) {
		if !l.last.DownUpstreams[addr] && !l.inUpgradeGrace() {
			all = append(all, stateChange{event: newEvent(alarm.UpstreamDown, "upstream %s is down", addr)})
		}
	}
	l.last = now
	return all
}

// inUpgradeGrace reports whether the node was upgraded so recently that a peer that appears is probably only being
// rediscovered.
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
		case !known: // the group never had a leader: the cluster is still forming
			continue
		default:
			leaderless[group] = before + 1
		}
		if leaderless[group] == quorumLostPolls {
			all = append(all, stateChange{event: newEvent(alarm.QuorumLost, "the %s group has no leader: more than half of its voters must run and reach each other; `cohort status` shows the remedy", group)})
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
		lost := stateChange{newEvent(alarm.Unlord, "this node is no longer lord of %s", name), name, "unlord"}
		if is.Lost > was.Lost && is.Gained > is.Lost { // lost and then regained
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

// daemonExits reports daemons that have exited unexpectedly. A daemon in a crash loop is reported once as such, and
// then not again until it has run for crashLoopResetPolls.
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
		kind, text := alarm.DaemonCrash, fmt.Sprintf("daemon %s exited: %s", d.Name, d.LastExit)
		if e.recent >= crashLoopExits {
			kind, text = alarm.DaemonCrashLoop, fmt.Sprintf("daemon %s is in a crash loop; last exit: %s", d.Name, d.LastExit)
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
		e.Tags[fmt.Sprintf("output_%d", i+1)] = line
	}
	return e
}
