package node

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/legion"
)

// Status returns the node's view of itself and of the cluster. It must not be used before Run has called up.
func (n *Node) Status() api.Status { return n.host.Status() }

// fillStatus fills in the fields that belong to no feature. It runs first, so it replaces all of s.
func (n *Node) fillStatus(s *api.Status) {
	a := adminAPI{n}
	*s = api.Status{
		Node: n.cfg.Node, ID: n.id.ID, Version: n.deps.Version, Incarnation: n.id.StartCount, PID: os.Getpid(), Uptime: n.deps.Clock.Now().Boot - n.started.Boot, Upgrade: n.upgrader.status(),
		Cluster: cmp.Or(n.control.ClusterID(), n.id.Cluster()), BootstrapStatus: n.bootstrap.WaitReason(), JoinFailures: a.joinFailures(), Address: n.advertisedAddr(), HTTPAddresses: n.ListenAddrs(), Draining: n.draining.Load(),
		Members: a.members(), RaftGroups: []api.RaftGroup{a.groupStatus(n.control, "control"), a.groupStatus(n.cache, "cache")},
		Legions: []api.Legion{}, Crons: n.crons.status(), Counters: n.host.CounterValues(),
		APIAddress: n.cfg.API.Listen.Addr, Health: n.clusterHealth.Current(),
	}
	for _, server := range n.handlers.Subscribers() {
		s.Subscriptions = append(s.Subscriptions, api.Subscription{Host: server.Host, Address: server.Address, Weight: server.Weight})
	}
	for _, l := range n.legions {
		s.Legions = append(s.Legions, a.legionStatus(l))
	}
}

// allDaemons returns the status of all daemons: those of the legions that this node is lord of, and those that belong
// to no legion.
func (n *Node) allDaemons() (all []daemons.Status) {
	for _, g := range n.guardians.all() {
		all = append(all, g.Status()...)
	}
	if n.supervisor != nil {
		all = append(all, n.supervisor.Status()...)
	}
	return all
}

// joinFailures returns the cluster-join addresses that could not be joined, each with a reason for the operator.
func (a adminAPI) joinFailures() []api.JoinFailure {
	if a.n.cluster == nil {
		return nil
	}
	var out []api.JoinFailure
	for _, u := range a.n.cluster.JoinFailures() {
		reason := u.Err.Error()
		var dial *net.OpError
		switch {
		case errors.Is(u.Err, cluster.ErrSecretMismatch):
			reason = "the peer has a different cluster-secret or cluster-name"
		case errors.As(u.Err, &dial):
			reason = dial.Err.Error() // the full error repeats the address
		}
		out = append(out, api.JoinFailure{Address: u.Addr, Error: reason})
	}
	return out
}

func (a adminAPI) members() []api.Member {
	var out []api.Member
	for _, m := range a.n.host.Members() {
		out = append(out, api.Member{Name: m.Name, ID: m.ID, Address: m.Addr, Alive: m.Alive, Self: m.Self, Role: m.Role(), Incarnation: uint32(m.Incarnation >> 32)})
	}
	slices.SortFunc(out, func(a, b api.Member) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID)) })
	return out
}

func (a adminAPI) groupStatus(g *cachefsm.Group, name string) api.RaftGroup {
	n := a.n
	st := n.stats.groupTotals[name]()
	voters, others := g.Members()
	out := api.RaftGroup{Name: name, Term: st.Term, AppliedIndex: st.Applied, Ops: st.Ops, Batches: st.Batches, Voters: n.nodeNames(voters), NonVoters: n.nodeNames(others)}
	if leader := g.Leader(); leader != "" {
		out.Leader = n.nodeName(leader)
	}
	return out
}

func (n *Node) nodeNames(ids []string) []string {
	out := []string{}
	for _, id := range ids {
		out = append(out, n.nodeName(id))
	}
	slices.Sort(out)
	return out
}

func (a adminAPI) legionStatus(l *legion.Legion) api.Legion {
	n := a.n
	v := l.View()
	out := api.Legion{
		Name: l.Name(), Epoch: v.Epoch, Phase: v.Phase.String(), IsLord: l.IsLord(), ValidFor: v.ValidFor(n.deps.Clock.Now()),
		Votes: v.Votes, Quorum: v.Quorum, Unhealthy: v.Unhealthy(), Members: []api.LegionMember{},
	}
	if id, epoch := n.lordOf(l, v); id != "" {
		out.Lord, out.Epoch = n.nodeName(id), epoch
	} else {
		out.Reason = a.noLordReason(v)
	}
	for _, m := range v.Members {
		vote := ""
		if m.Vote != "" {
			vote = n.nodeName(m.Vote)
		}
		out.Members = append(out.Members, api.LegionMember{
			Node: n.nodeName(m.ID), Lord: out.Lord != "" && m.ID == v.Lord, Valor: m.Valor, Arbiter: m.Arbiter(), Draining: m.Draining, Vote: vote, Scroll: m.Scroll,
			CheckFailing: m.Health.CheckFailing, HeldDown: m.HeldDown, WasHeldDown: m.WasHeldDown, Preferred: m.Preferred,
		})
	}
	n.addGateStatus(&out, v)
	return out
}

// lordOf returns the ID of the lord to show for the view v of a legion, or "" if there is none, and the latest epoch.
func (n *Node) lordOf(l *legion.Legion, v *legion.View) (id string, epoch uint64) {
	if _, epoch, ok := l.Lordship(); ok { // the view may lag slightly
		return n.id.ID, epoch
	}
	// Without a raft leader, the expiry of a lease is never committed. In that case, show a lord only if it is alive
	// and still announces that it is lord.
	if m, _ := v.Member(v.Lord); v.Phase != lord.Revoked && (n.control.Leader() != "" || m.Alive && m.Lord) {
		return v.Lord, v.Epoch
	}
	return "", v.Epoch
}

// noLordReason explains to the operator why a legion has no lord.
func (a adminAPI) noLordReason(v *legion.View) string {
	n := a.n
	switch {
	case n.bootstrap.WaitReason() != "":
		return "there is no cluster yet"
	case n.control.Leader() == "":
		return "the control group has no leader: more than half of the voters must run and reach each other; " + n.control.QuorumRemedy()
	case v.Best == "":
		return "no member is eligible: all are arbiters, drained, suspended or unreachable"
	case !v.Quorate():
		return fmt.Sprintf("%s has %d of the %d required votes", n.nodeName(v.Best), v.Votes, v.Quorum)
	case v.Phase == lord.Vacant && v.Gate.Reason != "":
		return v.Gate.Reason
	case v.Phase == lord.Vacant:
		return "a lord is being elected"
	default:
		return "the previous lord's lease has not expired yet"
	}
}

func (n *Node) daemonStatus(all []daemons.Status) []api.Daemon {
	var out []api.Daemon
	for _, d := range all {
		h := n.health.monitor.Daemon(d.Name, d.Epoch)
		out = append(out, api.Daemon{
			Name: d.Name, Legion: d.Legion, Epoch: d.Epoch, Command: d.Command, State: d.State.String(), PID: d.PID, Isolated: d.Isolated, NotIsolated: d.NotIsolated,
			Since: d.Since, Restarts: d.Restarts, LastExit: d.LastExit, Output: d.LastLines,
			Health: string(h.State), HealthError: h.Error, FailedRuns: h.FailedRuns,
		})
	}
	return out
}
