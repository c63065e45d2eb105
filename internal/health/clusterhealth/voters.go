package clusterhealth

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/internal/host"
)

// The kinds of an unfinished membership change.
var (
	NodeJoining  = host.DefineProblem("node-joining", host.Degrades)
	VotersDiffer = host.DefineProblem("voters-differ", host.Degrades)
)

// DuplicateName means that several running nodes have one name.
var DuplicateName = host.DefineProblem("duplicate-name", host.Degrades)

// checkName reports the name of o if another running node has it too.
func (a *assessment) checkName(o observed) {
	addrs := []string{o.Addr}
	for _, other := range a.nodes {
		if other.ID != o.ID && other.Name == o.Name && o.runsBeside(other) && other.runsBeside(o) {
			addrs = append(addrs, other.Addr)
		}
	}
	if len(addrs) == 1 {
		return
	}

	slices.Sort(addrs)
	a.add(a.self, host.Problem{
		Kind: DuplicateName, Node: o.Name,
		Cause: fmt.Sprintf("the nodes at %s share the name %s, so commands cannot distinguish them, and a new node can replace the wrong one",
			strings.Join(addrs, ", "), o.Name),
		Remedy: "give each its own name with `node = NAME`, or its own host name, and restart them one at a time",
	})
}

// runsBeside reports whether o has sent a report since other appeared. Gossip alone is no evidence: it considers the old ID of
// a rebuilt node alive for some seconds.
func (o observed) runsBeside(other observed) bool {
	return o.Alive && o.report != nil && o.age < other.aliveFor
}

// checkVoters reports the nodes that should be voters but are not yet, and the other nodes that vote in only some of
// the raft groups. Without a quorum the membership cannot change, so only the quorum is reported.
func (a *assessment) checkVoters() {
	if slices.ContainsFunc(a.problems, func(p api.Problem) bool { return host.ProblemKind(p.Kind) == NoQuorum }) {
		return
	}

	for _, o := range a.nodes {
		var in, notIn []string
		joining := false
		for _, g := range a.self.report.Groups {
			switch {
			case slices.Contains(g.Voters, o.ID):
				in = append(in, g.Name)
			case len(g.Voters) > 0:
				notIn = append(notIn, g.Name)
				joining = joining || (o.mayVote() && a.hasVacancy(g))
			case o.Self: // the group has not added this node, which therefore knows none of its voters
				notIn = append(notIn, g.Name)
				joining = joining || o.mayVote()
			}
		}

		switch {
		case joining:
			a.add(a.self, host.Problem{
				Kind: NodeJoining, Node: o.Name, Cause: fmt.Sprintf("%s is joining and is not yet a voter of %s", o.Name, groupNames(notIn)),
				Remedy: fmt.Sprintf("wait until it has caught up, and do not stop a voter until then; if this lasts, "+
					"check the log and the disk of %s and TCP to its cluster port", o.Name),
			})
		case len(in) > 0 && len(notIn) > 0 && !(o.Alive && o.Leaving):
			remedy := fmt.Sprintf("if this lasts, run `cohort leave` on %s, and start it again with an empty data directory", o.Name)
			if !o.Alive {
				remedy = fmt.Sprintf("if this lasts, run `cohort forget %s`", o.ID)
			}
			a.add(a.self, host.Problem{
				Kind: VotersDiffer, Node: o.Name, Remedy: remedy,
				Cause: fmt.Sprintf("%s is a voter of %s, but not of %s", o.Name, groupNames(in), groupNames(notIn)),
			})
		}
	}
}

// mayVote reports whether a leader would make o a voter of a group that has a vacancy.
func (o observed) mayVote() bool { return o.Alive && !o.Client && !o.Leaving }

// hasVacancy reports whether the leader of g will promote another node once that node has caught up.
func (a *assessment) hasVacancy(g Group) bool {
	staying, candidates := len(g.Voters), 0
	for _, o := range a.nodes {
		switch votes := slices.Contains(g.Voters, o.ID); {
		case !votes && o.mayVote():
			candidates++
		case votes && !o.Alive && slices.ContainsFunc(a.nodes, func(successor observed) bool {
			return successor.Alive && successor.Name == o.Name && !slices.Contains(g.Voters, successor.ID)
		}):
			staying--
		}
	}
	return cachefsm.VotersFor(staying+candidates) > staying
}

func groupNames(names []string) string {
	if len(names) == 1 {
		return "raft group " + names[0]
	}
	return "raft groups " + strings.Join(names, " and ")
}
