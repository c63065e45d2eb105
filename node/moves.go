package node

import (
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/legion/moves"
	"github.com/cohortd/cohort/node/upgrade"
)

// singletonsByLegion returns what the check of moves for a restart compares. It recognizes the same singletons as the check of a
// reload.
func singletonsByLegion(cfg *config.Config) map[string]moves.Config {
	legions := map[string]moves.Config{}
	for _, l := range cfg.Legions {
		legions[l.Name] = moves.Config{Candidate: l.Valor > 0, Singletons: map[string]string{}}
	}
	for _, s := range upgrade.Singletons(cfg) {
		if l, isMember := legions[s.Legion]; isMember {
			l.Singletons[s.Key] = s.Label
		}
	}
	return legions
}

// newMoveChecker returns the check of moves between legions for a restart.
func (n *Node) newMoveChecker() *moves.Checker {
	return moves.NewChecker(singletonsByLegion(n.cfg), moves.Deps{
		Host:           n.host,
		Incarnation:    n.id.Incarnation(),
		Resumed:        !n.isColdStart(),
		Member:         func(name string) moves.Member { return n.legion(name) },
		Leader:         n.control.Leader,
		State:          n.leases.State,
		CommittedState: n.committedLease,
		Log:            n.log,
	})
}
