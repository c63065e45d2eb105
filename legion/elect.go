package legion

import (
	"bytes"
	"crypto/sha256"
)

// exclusions lists the members that may not be elected for reasons other than their own announcements. It is derived
// from the replicated lease state, so that all nodes vote alike.
type exclusions struct {
	dead      map[string]uint64 // node ID to dead incarnation, which gossip may still report as alive (R26)
	suspended map[string]bool   // nodes whose lord hook failed
	missed    map[string]bool   // nodes that recently missed or declined an offer
}

// eligible reports whether the lease may be granted to m.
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
// outranks all others. Each live member that names this candidate counts as a vote, including arbiters, and self always
// does.
//
// A member that votes differently only withholds its vote. In uWSGI (core/legion.c) it would block the election,
// because all members must agree.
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

// outranks reports whether a is a better candidate for lord than b. Health decides first, then an operator's choice,
// valor and tieBreak.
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
