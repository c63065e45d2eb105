package moves

import (
	"maps"
	"slices"
)

// report describes the legions of one node.
type report struct {
	Incarnation uint64                  `json:"incarnation"`
	Legions     map[string]legionReport `json:"legions"`
	Live        map[string]uint64       `json:"live"` // the incarnation of each live member, by ID
}

// legionReport describes a node's membership in one legion.
type legionReport struct {
	Singletons  []string `json:"singletons"`   // HMACs of their identities, which may contain secrets
	Candidate   bool     `json:"candidate"`    // its valor is above 0
	Cleared     bool     `json:"cleared"`      // it may accept the lease, or holds it
	Left        bool     `json:"left"`         // it is shutting down, and has given up the lease
	KnowsCaller bool     `json:"knows_caller"` // the caller is or was a candidate of the legion
}

func (r report) has(legion, singleton string) bool {
	return slices.Contains(r.Legions[legion].Singletons, singleton)
}

// sources returns the legions of peer from which a singleton is moving into the legion to of self.
//
// A node that has the singleton in both legions runs two copies on purpose. So do two separate groups of nodes that run the same
// command, such as one for each site. A move therefore needs a node that is or was a candidate of both legions.
func sources(self, peer report, to, singleton string) (from []string) {
	if peer.has(to, singleton) {
		return nil
	}

	for _, name := range slices.Sorted(maps.Keys(peer.Legions)) {
		l := peer.Legions[name]
		mayRun := l.Candidate && !l.Left && peer.has(name, singleton)
		related := l.KnowsCaller || self.Legions[name].Candidate || peer.Legions[to].Candidate
		if mayRun && related && !self.has(name, singleton) {
			from = append(from, name)
		}
	}
	return from
}

// conflict is a node that can run a singleton in another legion.
type conflict struct {
	singleton string
	legion    string
	node      instance
}

// instance identifies one start of a node.
type instance struct {
	id          string
	incarnation uint64
}

// conflicts returns the nodes that have precedence over the node id, whose report is self, for the singletons of its legion to.
//
// A move looks the same from both sides, so the node that was cleared first has precedence. Among nodes that start together, the
// one with the lower ID has. No node waits for a singleton that another is already cleared to run in the same legion, because
// that would prevent no copy.
func conflicts(id string, self report, peers map[instance]report, to string) (found []conflict) {
	for _, singleton := range self.Legions[to].Singletons {
		var others []conflict
		arrived := false
		for node, peer := range peers {
			arrived = arrived || (peer.has(to, singleton) && peer.Legions[to].Cleared)
			for _, from := range sources(self, peer, to, singleton) {
				if peer.Legions[from].Cleared || node.id < id {
					others = append(others, conflict{singleton, from, node})
				}
			}
		}

		if !arrived {
			found = append(found, others...)
		}
	}
	return found
}

// differs reports whether a singleton is moving between any legion of peer and one of self.
func differs(self, peer report) bool {
	for to, l := range self.Legions {
		for _, singleton := range l.Singletons {
			if len(sources(self, peer, to, singleton)) > 0 {
				return true
			}
		}
	}
	return false
}
