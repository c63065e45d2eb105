package legion

import (
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

const (
	// maxPreemptDelay limits how far repeated losses lengthen a preempt delay.
	maxPreemptDelay = 5 * time.Minute
	// cutOffAfter is how long a node must be without a quorum to conclude that it was cut off. A shorter outage is
	// usually a raft election.
	cutOffAfter = 2 * time.Second
	// rediscoveryTime is how long after an upgrade a member may seem absent because this node has yet to reach it.
	rediscoveryTime = 5 * time.Second
)

// lossCounter counts how often each member was recently lost, as seen from this node. A member is lost while it is
// unreachable or its legion-check fails. To a node that is cut off, all other members seem lost; it counts that as one
// loss of its own instead. The node therefore delays itself as much as the others would, should it become the proposer.
type lossCounter struct {
	members     map[string]*lossRecord
	noQuorum    bool
	quorumEnded clock.Reading
	cutOff      bool
	resumedAt   *clock.Reading // when the counts were restored after an upgrade, if they were
}

type lossRecord struct {
	count   uint64
	present bool
	excused bool          // this node was cut off during the current absence
	since   clock.Reading // when present last changed
}

// observe updates the counts. A loss is counted when the member returns.
func (c *lossCounter) observe(now clock.Reading, members []Member, self string, e exclusions, quorate bool) {
	if !quorate && !c.noQuorum {
		c.quorumEnded = now
	}

	c.noQuorum = !quorate
	c.cutOff = !quorate && now.MinSince(c.quorumEnded) >= cutOffAfter
	isPresent := func(m Member) bool {
		return m.live() && !e.isDead(m) && !m.Health.CheckFailing && (m.ID != self || !c.cutOff)
	}

	for _, m := range members {
		if c.members[m.ID] == nil && isPresent(m) {
			c.members[m.ID] = &lossRecord{present: true, since: now}
		}
	}

	rediscovering := c.resumedAt != nil && now.MinSince(*c.resumedAt) < rediscoveryTime
	for id, r := range c.members {
		m, _ := findMember(members, id)
		if rediscovering && !isPresent(m) {
			continue
		}

		if present := isPresent(m); present != r.present {
			if present && !r.excused {
				r.count++
			}
			r.present = present
			r.excused = false
			r.since = now
		}

		r.excused = r.excused || (!r.present && c.cutOff && id != self)
		if now.MinSince(r.since) >= forgetAfter {
			r.count = 0
			if !r.present {
				delete(c.members, id)
			}
		}
	}
}

// Losses is the number of recent losses of one member, as it is passed to the new binary in an upgrade.
type Losses struct {
	Count   uint64        `json:"count"`
	Present bool          `json:"present"`
	Excused bool          `json:"excused"`
	Since   clock.Reading `json:"since"`
}

func (c *lossCounter) export() map[string]Losses {
	out := map[string]Losses{}
	for id, r := range c.members {
		out[id] = Losses{Count: r.count, Present: r.present, Excused: r.excused, Since: r.since}
	}
	return out
}

func (c *lossCounter) resume(now clock.Reading, from map[string]Losses) {
	c.resumedAt = &now
	for id, l := range from {
		c.members[id] = &lossRecord{count: l.Count, present: l.Present, excused: l.Excused, since: l.Since}
	}
}

func (c *lossCounter) count(id string) uint64 {
	if r := c.members[id]; r != nil {
		return r.count
	}
	return 0
}

// preemptDelayOf returns how long a member must be eligible and healthy before it replaces a lord with lower valor. The
// delay doubles with each recent loss after the first.
func (g *granter) preemptDelayOf(id string) time.Duration {
	return doubled(g.preemptDelay, g.maxPreemptDelay, g.losses.count(id))
}

// hasQuorum reports whether this node is in contact with a control leader and with a quorum of the legion.
func (g *granter) hasQuorum() bool {
	live := 0
	for _, m := range g.members {
		if m.live() {
			live++
		}
	}
	return !g.leaderless && live >= g.quorum
}
