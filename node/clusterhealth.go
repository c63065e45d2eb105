package node

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/clusterhealth"
	"github.com/cohortd/cohort/internal/health"
	"github.com/cohortd/cohort/internal/upgrade"
	"github.com/cohortd/cohort/legion"
)

const healthFrame cluster.FrameKind = 35

// healthReporter supplies the cluster health monitor with the state of the node, and carries the monitor's state across
// an upgrade. Its methods must not wait for the disk or for a raft group.
type healthReporter struct{ n *Node }

func newClusterHealth(n *Node) *clusterhealth.Monitor {
	r := healthReporter{n}
	var previous *clusterhealth.Snapshot
	if h := n.deps.Handoff; h != nil {
		previous = cmp.Or(h.ClusterHealth, &clusterhealth.Snapshot{})
	}
	return clusterhealth.NewMonitor(clusterhealth.Deps{
		Members: r.members, Report: r.report, Waiting: func() string { return n.bootstrap.WaitReason() },
		Send:     func(id string, report []byte) { n.cluster.Send(id, healthFrame, report) },
		Stopping: n.stopping.Load, Log: n.log.With("component", "cluster-health"),
	}, previous)
}

func (r healthReporter) resume(*upgrade.Handoff) error {
	if r.n.cluster != nil {
		r.n.cluster.Handle(healthFrame, r.n.clusterHealth.HandleReport)
	}
	return nil
}

func (r healthReporter) export(h *upgrade.Handoff) error {
	h.ClusterHealth = r.n.clusterHealth.Snapshot()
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
	out := clusterhealth.Report{Version: n.deps.Version, Groups: []clusterhealth.Group{r.groupReport("control", n.control), r.groupReport("cache", n.cache)}}
	for _, l := range n.legions {
		out.Legions = append(out.Legions, r.legionReport(l))
	}
	for _, d := range n.allDaemons() {
		out.Daemons = append(out.Daemons, daemonReport(d, n.health.monitor.Daemon(d.Name, d.Epoch)))
	}
	return out
}

func (r healthReporter) groupReport(name string, g *cachefsm.Group) clusterhealth.Group {
	s := g.Signals()
	out := clusterhealth.Group{Name: name, Term: s.Term, Leader: s.Leader, Voters: s.Voters, SyncLatency: s.Disk.SyncLatency}
	out.MajorityRunning = r.n.runningVoters(s.Voters) > len(s.Voters)/2
	if s.Disk.Stalled {
		out.SyncStalled = s.Disk.SyncAge
	}
	for _, f := range s.Followers {
		out.Followers = append(out.Followers, clusterhealth.Follower{ID: f.ID, Lag: f.Lag, LastContact: f.LastContact, Stalled: f.Stalled})
	}
	return out
}

func (r healthReporter) legionReport(l *legion.Legion) clusterhealth.Legion {
	v := l.View()
	out := clusterhealth.Legion{Name: l.Name(), Quorum: v.Quorum, Unhealthy: v.Unhealthy()}
	if out.Lord, out.Epoch = r.n.lordOf(l, v); out.Lord == "" {
		out.Reason = adminAPI(r).noLordReason(v)
		external, _ := v.ExternalLord()
		out.ExternalLord = external.Name
	}
	for _, m := range v.Members {
		if m.Alive && m.Fresh {
			member := clusterhealth.LegionMember{ID: m.ID, Ineligible: m.Arbiter() || m.Draining || m.Suspended, HeldDown: m.HeldDown, WasHeldDown: m.WasHeldDown}
			if m.Health.CheckFailing {
				member.CheckError = cmp.Or(m.Health.Reason, "a legion-check fails")
			}
			out.Members = append(out.Members, member)
		}
	}
	return out
}

func daemonReport(d daemons.Status, h health.DaemonReport) clusterhealth.Daemon {
	runs := clusterhealth.DaemonRuns{Failed: d.State == daemons.Failed, Exits: d.UnplannedExits, LastUptime: d.LastUptime}
	if h.State == health.Unhealthy {
		runs.Unhealthy = cmp.Or(h.Error, "it is unhealthy")
	}
	if !d.ExitedSuccessfully() {
		runs.LastError = d.LastExit
	}
	if d.State == daemons.Running {
		runs.Uptime = time.Since(d.Since)
	}
	return clusterhealth.Daemon{
		Name: d.Name, Legion: d.Legion, Epoch: d.Epoch, State: d.State.String(), Health: string(h.State), Restarts: d.Restarts, Failure: runs.Failure(),
		NotIsolated: d.NotIsolated,
	}
}
