package rollout

import (
	"context"
	"slices"

	"github.com/cohortd/cohort/api"
)

// failedBefore detects the repetition of a failed rollout, which would break one more node each time. It returns a changed
// legion that runs well on the node of s, and a member that already has its change and has failed.
func failedBefore(s api.Status, changes api.Changes, nodes []NodeResult, failed func(api.LegionMember) bool) (legion, node string) {
	for _, l := range s.Legions {
		if !l.IsLord || l.Unhealthy != "" || !slices.Contains(changes.Legions, l.Name) {
			continue
		}
		for _, n := range nodes {
			if failed(legionMember(l, n.Node)) && !slices.Contains(n.changes.Legions, l.Name) {
				return l.Name, n.Node
			}
		}
	}
	return "", ""
}

// retreatedBefore is like failedBefore for a daemon that never became healthy. That leaves no failure on record, only the
// step-down of the retreat. It returns a changed legion that runs well on the node of s after a step-down, and a candidate
// that already has its change.
func retreatedBefore(s api.Status, changes api.Changes, nodes []NodeResult) (legion, node string) {
	for _, l := range s.Legions {
		chosen := l.IsLord && legionMember(l, s.Node).Preferred
		failing := slices.ContainsFunc(s.Daemons, func(d api.Daemon) bool { return d.Legion == l.Name && !isServing(d) })
		if !chosen || failing || !slices.Contains(changes.Legions, l.Name) {
			continue
		}

		var with, without []string
		for _, n := range nodes {
			switch m := legionMember(l, n.Node); {
			case m.Node == "" || m.Arbiter:
			case slices.Contains(n.changes.Legions, l.Name):
				without = append(without, n.Node)
			default:
				with = append(with, n.Node)
			}
		}

		// If most candidates already run the files, this rollout undoes a change that stopped at the lord.
		if len(with) > 0 && len(with) <= len(without) {
			return l.Name, with[0]
		}
	}
	return "", ""
}

func hasFailed(m api.LegionMember) bool { return m.HeldDown || m.WasHeldDown || m.SuspendedFor > 0 }

func failsRequiredCheck(m api.LegionMember) bool {
	return m.RequiredCheck == api.CheckFailed && !m.Arbiter
}

// lostRole reports whether the role check fails on m, and no other member has replaced it as lord. m may still be lord,
// because it steps down only shortly after the check has failed.
func lostRole(m api.LegionMember) bool {
	return m.RoleCheck == api.CheckFailed && (m.Lord || m.LastLord)
}

// duplicatesRole reports whether m is a candidate that passes the role check although the lord of l does too.
func duplicatesRole(l api.Legion, m api.LegionMember) bool {
	isCandidate := m.Node != l.Lord && !m.Arbiter && !m.Draining
	return isCandidate && m.RoleCheck == api.CheckPassed && legionMember(l, l.Lord).RoleCheck == api.CheckPassed
}

// initialOrder returns the members in the order that applies among nodes of the same rank. The local node is first: if a
// change cuts a node off, it is then the one that the operator can still reach. The clients follow each other, so that the
// first one does not stay the only client with the change for long; see clientTracker.dropLost.
func initialOrder(members []api.Member) []NodeResult {
	var local, voters, clients []NodeResult
	for _, m := range members {
		n := NodeResult{Node: m.Name, ID: m.ID, State: StateSkipped, client: m.Role == "client"}
		switch {
		case m.Self:
			local = append(local, n)
		case n.client:
			n.Down = !m.Alive
			clients = append(clients, n)
		default:
			voters = append(voters, n)
		}
	}
	return slices.Concat(local, voters, clients)
}

// moveNextToFront selects the next of the remaining nodes. It is called before each one, because a reload can move a lord.
func (r *rollout) moveNextToFront(ctx context.Context, remaining []NodeResult) {
	ranks := map[string]int{}
	for _, n := range remaining {
		if n.Down {
			ranks[n.ID] = -2 // it is only reported
			continue
		}

		s, _ := r.client.MemberStatus(ctx, n.ID) // apply reports a node that does not respond
		ranks[n.ID] = rolloutRank(s, n.changes)
		if r.failsGate(ctx, s) || remainingFault(s, r.earlierFailure(n)) != nil {
			ranks[n.ID] = -1
		}
	}
	slices.SortStableFunc(remaining, func(a, b NodeResult) int { return ranks[a.ID] - ranks[b.ID] })
}

// failsGate reports whether something that the rollout changes is already failing or still starting on the node of s. An
// earlier rollout may have stopped there, so that node precedes all others, including those with an unrelated fault.
func (r *rollout) failsGate(ctx context.Context, s api.Status) bool {
	watched := r.gate.watched
	for _, d := range s.Daemons {
		isWatched := slices.Contains(watched.Daemons, d.Name) || slices.Contains(watched.Legions, d.Legion)
		if isWatched && !isServing(d) {
			return true
		}
	}

	for _, l := range s.Legions {
		m := legionMember(l, s.Node)
		if slices.Contains(watched.Legions, l.Name) && (lostRole(m) || duplicatesRole(l, m)) {
			return true
		}
	}

	failed, _ := checkUpstreams(ctx, r.client, s, watched.Upstreams)
	return len(failed) > 0
}

// rolloutRank orders the nodes. A node that does not work is first: the change may repair it, and cannot harm it. The lord
// of a changed legion is next, because only a lord tests the change, and the other members can then still take over.
func rolloutRank(s api.Status, changes api.Changes) (rank int) {
	const working, notLord = 2, 1
	self, _ := s.Health.Node(s.ID)
	broken := self.State == api.NodeFaulty || slices.ContainsFunc(s.Daemons, isUnhealthy)
	broken = broken || slices.ContainsFunc(s.Daemons, func(d api.Daemon) bool { return d.Legion == "" && d.Health == "starting" })
	lord := false
	for _, l := range s.Legions {
		if m := legionMember(l, s.Node); slices.Contains(changes.Legions, l.Name) {
			broken = broken || m.CheckFailing || (hasFailed(m) && !l.IsLord)
			lord = lord || l.IsLord
		}
	}

	if !broken {
		rank += working
	}
	if !lord {
		rank += notLord
	}
	return rank
}
