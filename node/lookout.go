package node

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/alarm"
	"github.com/cohortd/cohort/internal/alarm/report"
	"github.com/cohortd/cohort/internal/gateway"
)

const (
	lookoutPace   = time.Second
	leaderless    = 10 // looks without a leader until that is news: elections in good order are over long before
	loopingEnds   = 5  // ends of a daemon that are a crash loop
	loopForgotten = 60 // looks without one after which they are forgotten
	foundAgain    = 10 // looks in which another program finds who was there before
)

// lookOut tells alarms what has changed around this node. It looks at what the parts show of themselves, so none of them
// has to know of alarms. It starts before the legions and ends after them: who stops a lord hears that it is one no more.
func (n *Node) lookOut(ctx context.Context, ready func()) error {
	l := &lookout{resumed: n.resumed != nil}
	thresholds := &alarm.Thresholds{All: n.cfg.Alarm.Thresholds}
	tick := time.NewTicker(lookoutPace)
	defer tick.Stop()
	if n.resumed == nil {
		n.tell([]news{{hook: "setup"}})
	}
	ready()
	for {
		select {
		case now := <-tick.C:
			n.tell(l.changes(n.sight()))
			n.heedNumbers(now, thresholds)
		case <-ctx.Done():
			n.tell(l.changes(n.sight()))
			if n.next.Load() == nil {
				n.tell([]news{{hook: "death"}})
			}
			return nil
		}
	}
}

// tell raises the alarms that listen to news, and those that stand in the place of hooks of legions.
func (n *Node) tell(all []news) {
	for _, c := range all {
		if c.event.Kind != "" {
			n.alarms.Publish(c.event)
		}
		for _, h := range n.cfg.Alarm.Hooks {
			switch {
			case c.hook != h.Kind || c.legion != h.Legion && c.legion != "":
			case h.Alarm == "":
				n.log.Info("hook", "legion", h.Legion, "hook", h.Kind, "text", h.Text)
			default:
				n.alarms.Raise(h.Alarm, report.Event{Kind: h.Kind, Text: h.Text, Tags: map[string]string{"legion": h.Legion}}) //nolint:errcheck // config has checked the name
			}
		}
	}
}

// sight is how things stand.
type sight struct {
	leaders map[string]bool   // by group: whether somebody leads it
	nodes   map[string]string // others that can be reached: names by id
	legions map[string]legionSight
	daemons []daemons.Status
	full    map[string]gateway.Queue // by address: where no further clients can wait
	down    map[string]bool          // servers behind that do not answer
}

type legionSight struct {
	gained, lost uint64 // lordships of this node
	epoch        uint64
	quorate      bool
	members      map[string]string // others that are there: names by id
}

func (n *Node) sight() sight {
	s := sight{
		leaders: map[string]bool{"control": n.control.Leader() != "", "cache": n.cache.Leader() != ""},
		nodes:   map[string]string{}, legions: map[string]legionSight{}, full: map[string]gateway.Queue{}, down: map[string]bool{},
	}
	for i, q := range n.gateway.Queues() {
		if q.Most > 0 && q.Waiting >= q.Most {
			s.full[n.cfg.Gateway.Listen[i].Addr] = q
		}
	}
	for _, u := range n.origins.Upstreams() {
		if !u.Up {
			s.down[u.Address] = true
		}
	}
	for id, m := range n.alive() {
		if id != n.id.ID {
			s.nodes[id] = m.Name
		}
	}
	for _, l := range n.legions {
		stats, view := l.Stats(), l.View()
		ls := legionSight{gained: stats.Gained, lost: stats.Lost, epoch: view.Epoch, quorate: view.Quorate(), members: map[string]string{}}
		for _, m := range view.Members {
			if m.ID != n.id.ID && m.Alive && m.Fresh {
				ls.members[m.ID] = m.Name
			}
		}
		s.legions[l.Name()] = ls
	}
	s.daemons = n.allDaemons()
	return s
}

// news is something that has changed.
type news struct {
	event        report.Event // without a kind: alarms hear nothing of it
	legion, hook string       // the hook that a legion has for it; no legion: all of them
}

// lookout finds out what has changed from one look to the next. It has no clock: looks come at lookoutPace.
type lookout struct {
	resumed bool // another program was there before: what daemons did then is no news

	looks   int
	last    sight
	silent  map[string]int // by group: looks without a leader since there was one
	joined  map[string]bool
	daemons map[string]ends
}

// ends are those of one daemon.
type ends struct {
	seen   int // as far as was looked at
	recent int
	calm   int // looks since the last one
}

func (l *lookout) changes(now sight) (all []news) {
	l.looks++
	all = append(all, l.groups(now)...)
	all = append(all, l.legions(now)...)
	for _, id := range slices.Sorted(maps.Keys(now.nodes)) {
		if _, was := l.last.nodes[id]; !was && !l.finding() {
			all = append(all, news{event: of(alarm.NodeJoined, "node %s is there", now.nodes[id])})
		}
	}
	for _, id := range slices.Sorted(maps.Keys(l.last.nodes)) {
		if _, is := now.nodes[id]; !is {
			all = append(all, news{event: of(alarm.NodeLeft, "node %s cannot be reached any more", l.last.nodes[id])})
		}
	}
	all = append(all, l.ended(now)...)
	for _, addr := range slices.Sorted(maps.Keys(now.full)) {
		if _, was := l.last.full[addr]; !was {
			q := now.full[addr]
			all = append(all, news{event: of(alarm.Backlog, "%d connections wait on %s, which has room for %d", q.Waiting, addr, q.Most)})
		}
	}
	for _, addr := range slices.Sorted(maps.Keys(now.down)) {
		if !l.last.down[addr] && !l.finding() {
			all = append(all, news{event: of(alarm.ServerDown, "the server %s does not answer", addr)})
		}
	}
	l.last = now
	return all
}

// finding says that who comes was probably there all the time.
func (l *lookout) finding() bool { return l.resumed && l.looks <= foundAgain }

func of(kind, format string, args ...any) report.Event {
	return report.Event{Kind: kind, Text: fmt.Sprintf(format, args...)}
}

func (l *lookout) groups(now sight) (all []news) {
	silent := map[string]int{}
	for _, group := range slices.Sorted(maps.Keys(now.leaders)) {
		before, known := l.silent[group]
		switch {
		case now.leaders[group]:
			silent[group] = 0
		case !known: // there never was one: the cluster is still to be
			continue
		default:
			silent[group] = before + 1
		}
		if silent[group] == leaderless {
			all = append(all, news{event: of(alarm.QuorumLost, "nobody leads the %s group: more than half of its voters must run and reach each other", group)})
		}
	}
	l.silent = silent
	return all
}

func (l *lookout) legions(now sight) (all []news) {
	if l.joined == nil {
		l.joined = map[string]bool{}
	}
	for _, name := range slices.Sorted(maps.Keys(now.legions)) {
		is, was := now.legions[name], l.last.legions[name]
		if is.quorate && !l.joined[name] {
			l.joined[name] = true
			if !l.finding() {
				all = append(all, news{legion: name, hook: "join"})
			}
		}
		for id := range is.members {
			if _, known := was.members[id]; !known && !l.finding() {
				all = append(all, news{legion: name, hook: "node-joined"})
			}
		}
		for id := range was.members {
			if _, here := is.members[id]; !here {
				all = append(all, news{legion: name, hook: "node-left"})
			}
		}
		gained := news{of(alarm.Lord, "this node is lord of %s, epoch %d", name, is.epoch), name, "lord"}
		lost := news{of(alarm.Unlord, "this node is lord of %s no more", name), name, "unlord"}
		if is.lost > was.lost && is.gained > is.lost { // and lord again since
			all = append(all, lost)
		}
		if is.gained > was.gained {
			all = append(all, gained)
		}
		if is.lost > was.lost && is.gained <= is.lost {
			all = append(all, lost)
		}
	}
	return all
}

// ended tells of daemons that have ended by themselves. One that does so again and again is told of once more, and then no
// more until it has been well for a while.
func (l *lookout) ended(now sight) (all []news) {
	next := map[string]ends{}
	for _, d := range now.daemons {
		key := fmt.Sprint(d.Legion, "/", d.Epoch, "/", d.Name)
		count := d.Restarts
		if d.State == daemons.Backoff || d.State == daemons.Failed {
			count++
		}
		e, known := l.daemons[key]
		if !known && l.resumed {
			e.seen = count
		}
		fresh := count - e.seen
		e.seen = count
		if fresh <= 0 {
			if e.calm++; e.calm >= loopForgotten {
				e.recent = 0
			}
			next[key] = e
			continue
		}
		before := e.recent
		e.recent, e.calm = e.recent+fresh, 0
		next[key] = e
		kind, text := alarm.DaemonCrash, fmt.Sprintf("daemon %s ended: %s", d.Name, d.LastExit)
		if e.recent >= loopingEnds {
			kind, text = alarm.DaemonLoop, fmt.Sprintf("daemon %s ends again and again, the last time: %s", d.Name, d.LastExit)
		}
		if before < loopingEnds {
			all = append(all, news{event: daemonEvent(kind, text, d)})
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
