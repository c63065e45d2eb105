package node

import (
	"cmp"
	"maps"
	"slices"

	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/clusterhealth"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/upgrade"
)

const healthFrame cluster.FrameKind = 135

// healthReporter supplies the cluster health monitor with the state of the node. Its methods must not wait for
// the disk or for a raft group.
type healthReporter struct{ n *Node }

func newClusterHealth(n *Node) *clusterhealth.Monitor {
	r := healthReporter{n}
	previous, _ := host.State(n.host, "cluster_health", func() *clusterhealth.Snapshot { return n.clusterHealth.Snapshot() })
	if n.deps.Handoff != nil {
		previous = cmp.Or(previous, &clusterhealth.Snapshot{})
	}
	return clusterhealth.NewMonitor(clusterhealth.Deps{
		Members: r.members, Report: r.report, Waiting: func() string { return n.bootstrap.WaitReason() },
		Send:     func(id string, report []byte) { n.cluster.Send(id, healthFrame, report) },
		Stopping: n.stopping.Load, Publish: n.host.Publish,
	}, previous)
}

func (r healthReporter) resume(*upgrade.Handoff) error {
	if r.n.cluster != nil {
		r.n.cluster.Handle(healthFrame, r.n.clusterHealth.HandleReport)
	}
	return nil
}

// members returns the live nodes and the members of the raft groups.
func (r healthReporter) members() (out []clusterhealth.Member) {
	n := r.n
	alive := n.aliveMembers()
	voters, others := n.control.Members()
	cacheVoters, _ := n.cache.Members()
	ids := slices.AppendSeq(slices.Concat([]string{n.id.ID}, voters, others, cacheVoters), maps.Keys(alive))
	slices.Sort(ids)
	var known []cluster.Member
	if n.cluster != nil {
		known = n.cluster.Members()
	}
	for _, id := range slices.Compact(ids) {
		var gossip cluster.Member
		if i := slices.IndexFunc(known, func(m cluster.Member) bool { return m.ID == id }); i >= 0 {
			gossip = known[i]
		}
		m := clusterhealth.Member{
			ID: id, Name: n.nodeName(id), Address: gossip.Addr, Role: "joining", Self: id == n.id.ID,
			Alive: gossip.Alive, Draining: gossip.Meta.Draining,
			Client: gossip.Meta.Client, Leaving: gossip.Meta.Leaving,
		}
		if m.Name == id {
			m.Name = cmp.Or(n.cache.MemberName(id), id)
		}
		if m.Self {
			m.Alive, m.Draining = true, n.draining.Load()
		}
		if slices.Contains(voters, id) {
			m.Role = "voter"
		} else if gossip.Meta.Client || gossip.ID == "" && slices.Contains(others, id) {
			m.Role = "client"
		}
		out = append(out, m)
	}
	return out
}

func (r healthReporter) report() clusterhealth.Report {
	n := r.n
	out := clusterhealth.Report{Version: n.deps.Version, Groups: []clusterhealth.Group{
		clusterhealth.GroupReport("control", n.control, n.runningVoters), clusterhealth.GroupReport("cache", n.cache, n.runningVoters),
	}}
	for _, l := range n.legions {
		v := l.View()
		lord, epoch, reason := n.legionAdmin().Lord(l, v)
		report := clusterhealth.LegionReport(l.Name(), v, lord, epoch)
		report.Reason = reason
		out.Legions = append(out.Legions, report)
	}
	for _, d := range n.allDaemons() {
		out.Daemons = append(out.Daemons, clusterhealth.DaemonReport(d, n.health.monitor.Daemon(d.Name, d.Epoch)))
	}
	return out
}
