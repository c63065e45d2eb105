package legion

import (
	"bytes"
	"crypto/sha256"
)

// This file decides which member should be lord.
//
// There is no round of voting and no coordinator. In each iteration of the event loop (run.go), every member calls
// elect, through granter.observe, with the latest announcements of all members. The best candidate becomes that
// member's vote in its next announcement. The ranking is a total order and uses only what members announce about
// themselves, so members that have received the same announcements and exclude the same nodes vote alike. The votes
// therefore converge soon after a change.
//
// The members vote even while there is a lord, and not necessarily for it. A vote names the member that should fill the
// next vacancy.
//
// The result is only advice. During a partition, two nodes may each see a different winner, which is harmless because
// no node is lord without the lease. The candidate and its number of votes go to granter.go, which decides whether to
// propose a grant.

// exclusions lists the members that may not be elected for reasons other than their own announcements. Every node
// derives it from the replicated lease state, so that the nodes vote alike (R26). But each granter times suspensions
// and missed offers on its own clock, from when it saw them. The votes can therefore differ for a while, which affects
// only who is elected and when, and never safety.
//
// An incarnation (one start of a node) is known to be dead when its lease was released on its behalf, by its guardian
// or by the restarted node. Gossip takes longer to notice, and the members would meanwhile elect the dead node again.
type exclusions struct {
	dead      map[string]uint64 // node ID to the incarnation that is known to be dead
	suspended map[string]bool   // nodes that are barred for a while, because their lord hook failed
	missed    map[string]bool   // nodes that were recently granted the lease, but declined it or did not renew it
}

// eligible reports whether the lease may be granted to m. The member must be live, which means that it is reachable and
// its last announcement is at most three announce intervals old. It must not be an arbiter (a member with valor 0,
// which only votes), draining, suspended, or otherwise excluded. Nor may it be unfit: a member that is not lord is
// unfit while a health check that the configuration requires has not passed, while it is stuck, as on a hung file
// system, while it is barred (bar.go), or while another node still has one of its daemons in another legion.
func (e exclusions) eligible(m Member) bool {
	if !m.live() || m.Valor <= 0 || m.Draining || m.Suspended || m.Unfit() || e.suspended[m.ID] || e.missed[m.ID] {
		return false
	}
	return !e.isDead(m)
}

func (e exclusions) isDead(m Member) bool {
	incarnation, ok := e.dead[m.ID]
	return ok && incarnation == m.Incarnation
}

// elect returns the best candidate for lord and its number of votes. The best candidate is the eligible member that
// outranks all others. Each live member whose announcement names this candidate counts as a vote, including arbiters.
// The member self, which is this node, always counts, because the result is its new vote.
//
// A member that votes differently only withholds its vote. This differs from uWSGI, the application server on whose
// legions cohort's are modeled. There such a member blocks the election, because all members must agree (uWSGI's
// core/legion.c).
func elect(legion string, members []Member, self string, e exclusions) (best string, votes int) {
	var first *Member
	for i := range members {
		m := &members[i]
		if e.eligible(*m) && (first == nil || outranks(legion, *m, *first)) {
			first = m
		}
	}
	if first == nil {
		return "", 0
	}

	for _, m := range members {
		if m.live() && (m.ID == self || m.Vote == first.ID) {
			votes++
		}
	}
	return first.ID, votes
}

// outranks reports whether a is a better candidate for lord than b. The first difference in this list decides:
//
//  1. A member loses if the network interface of the legion's floating IP address is failing on it.
//  2. A member loses if it ranks last. It does so while its health check fails, during a hold-down (a period after it
//     failed as lord), and for a while after a temporary step-down. It remains eligible, so a legion whose members are
//     all unhealthy still has a lord.
//  3. Among the members that rank last, a fallback wins. That is a member that is held down only because of a health
//     check, which now passes again.
//  4. A preferred member wins. An operator has chosen it, or it was lord and is restarting its daemons after a reload.
//  5. The higher valor wins.
//  6. The higher tieBreak wins.
func outranks(legion string, a, b Member) bool {
	if a.Health.LinkFailing != b.Health.LinkFailing { // no client can reach such a lord, so any other failure is better
		return b.Health.LinkFailing
	}
	if a.ranksLast() != b.ranksLast() {
		return b.ranksLast()
	}
	if a.Fallback != b.Fallback {
		return a.Fallback
	}
	if a.Preferred != b.Preferred {
		return a.Preferred
	}
	if a.Valor != b.Valor {
		return a.Valor > b.Valor
	}
	return bytes.Compare(tieBreak(legion, a.ID), tieBreak(legion, b.ID)) > 0
}

// tieBreak orders members with equal valor differently in each legion, which spreads the lords over the nodes. It is
// part of the cluster protocol: members that order a tie differently split their votes.
func tieBreak(legion, id string) []byte {
	sum := sha256.Sum256([]byte(legion + "\x00" + id))
	return sum[:]
}

func findMember(members []Member, id string) (Member, bool) {
	for _, m := range members {
		if m.ID == id {
			return m, true
		}
	}
	return Member{}, false
}
