package clusterhealth

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/natural"
)

const (
	// currentFor is the age up to which a report is trusted about who is leader or lord.
	currentFor = 5 * reportInterval / 2
	// silentAfter is the age at which a report is discarded, and its absence is a problem. A reload takes much less.
	silentAfter = 8 * time.Second
	// stalledAfter is how long replication may make no progress.
	stalledAfter = 5 * time.Second
	// SlowSync is the usual duration of a log write above which a disk is slow. It is half of the default election
	// timeout of the control group.
	SlowSync = 250 * time.Millisecond
)

// observed is a member with its latest report.
type observed struct {
	host.Member
	report *Report       // nil if none has arrived
	age    time.Duration // of report
	silent time.Duration // how long a report has been expected without arriving

	aliveFor  time.Duration // how long this node has seen it alive
	wasBehind bool          // it had ReplicaBehind in the previous assessment
}

// reportWithin returns the node's report if the node is alive and the report is no older than maxAge. Otherwise it
// returns an empty report.
func (o observed) reportWithin(maxAge time.Duration) Report {
	if o.report == nil || !o.Alive || o.age > maxAge {
		return Report{}
	}
	return *o.report
}

// assessment holds the input and the intermediate results of assess.
type assessment struct {
	nodes    []observed
	self     observed
	problems []api.Problem
	required map[string][]string // the quorums that depend on a node, by ID
}

// assess derives the health of the cluster. nodes must include this node, with a report. waiting is what the formation
// of the cluster waits for, if anything. The result depends only on the arguments, and has no Problem.Since.
func assess(nodes []observed, waiting string) api.Health {
	a := &assessment{nodes: slices.Clone(nodes), problems: []api.Problem{}, required: map[string][]string{}}
	slices.SortFunc(a.nodes, func(x, y observed) int { return host.CompareMembers(x.Member, y.Member) })
	a.self = a.nodes[slices.IndexFunc(a.nodes, func(o observed) bool { return o.Self })]
	h := api.Health{Nodes: []api.NodeHealth{}, Legions: []api.LegionHealth{}}

	// The problems of single nodes come first, because they decide which nodes count toward a quorum.
	for _, o := range a.nodes {
		for _, p := range o.reportWithin(silentAfter).Problems {
			a.add(o, p)
		}
	}

	for _, o := range a.nodes {
		a.checkCPU(o)
		a.checkNode(o)
	}

	if waiting != "" {
		remedy := "start the remaining nodes; if they are running, check cluster-join, the cluster secret and the firewall"
		if before, _, ok := strings.Cut(waiting, "`cohort recover`"); ok { // that clause and the rest are advice
			i := strings.LastIndex(before, "; ")
			waiting, remedy = waiting[:max(i, 0)], remedy+lastResort+strings.TrimSpace(waiting[i+1:])+recoveryRisk
		}
		a.add(a.self, host.Problem{Kind: NoCluster, Cause: "there is no cluster yet: " + waiting, Remedy: remedy})
	} else {
		raftTolerance := a.checkQuorums()
		h.FailureTolerance = raftTolerance
		a.checkVoters()
		for _, name := range a.legionNames() {
			l, tolerance := a.checkLegion(name)
			l.FailureTolerance = min(l.FailureTolerance, raftTolerance)
			h.Legions = append(h.Legions, l)
			h.FailureTolerance = min(h.FailureTolerance, tolerance)
		}
	}

	for _, o := range a.nodes {
		a.checkBehind(o)
		a.checkDaemons(o)
		h.Nodes = append(h.Nodes, a.describe(o))
	}

	a.deferToMajority()
	a.deferToForeignCluster()
	a.deferToQuorum()
	slices.SortStableFunc(a.problems, func(x, y api.Problem) int {
		return cmp.Compare(host.ProblemKind(y.Kind).Impact(), host.ProblemKind(x.Kind).Impact())
	})
	h.Problems = a.problems
	h.State = stateOf(h.Problems)
	return h
}

// stateOf returns the state of a cluster with the given problems, of which the first is the most severe.
func stateOf(problems []api.Problem) api.HealthState {
	if len(problems) == 0 {
		return api.Healthy
	}
	return problems[0].Severity
}

// add records a problem that reporter observes, and merges it with an equal one from another node.
func (a *assessment) add(reporter observed, p host.Problem) {
	if a.explainedByStarvation(reporter, p) {
		return
	}

	out := api.Problem{
		Kind: string(p.Kind), Severity: api.Degraded, Node: cmp.Or(p.Node, reporter.Name), Subject: p.Subject,
		Cause: p.Cause, Remedy: p.Remedy, ReportedBy: []string{reporter.Name},
	}
	if p.Kind.IsClusterWide() {
		out.Node = a.self.Name
	}
	if p.Kind.Impact() == host.Interrupts {
		out.Severity = api.Unavailable
	}
	i := slices.IndexFunc(a.problems, func(problem api.Problem) bool { return keyOf(problem) == keyOf(out) })
	if i < 0 {
		a.problems = append(a.problems, out)
	} else if known := &a.problems[i]; !slices.Contains(known.ReportedBy, reporter.Name) {
		known.ReportedBy = append(known.ReportedBy, reporter.Name)
	}
}

// node returns the node with the given ID. An unknown node is not alive.
func (a *assessment) node(id string) observed {
	if i := slices.IndexFunc(a.nodes, func(o observed) bool { return o.ID == id }); i >= 0 {
		return a.nodes[i]
	}
	return observed{Member: host.Member{ID: id, Name: id}}
}

// counts reports whether o counts toward a quorum.
func (a *assessment) counts(o observed) bool {
	return o.Alive && !slices.ContainsFunc(a.problems, func(p api.Problem) bool {
		// NodeDown is about another node if o has taken over the name of a node that it replaces.
		return p.Node == o.Name && host.ProblemKind(p.Kind).Impact() == host.DisablesNode && host.ProblemKind(p.Kind) != NodeDown
	})
}

// leaderOf returns the leader of a raft group and its view of the group, if its report is no older than maxAge.
func (a *assessment) leaderOf(group string, maxAge time.Duration) (leader observed, view Group, ok bool) {
	for _, o := range a.nodes {
		if g, _ := o.reportWithin(maxAge).group(group); g.Leader == o.ID && (!ok || g.Term > view.Term) {
			leader = o
			view = g
			ok = true
		}
	}
	return leader, view, ok
}

func (g Group) follower(id string) (Follower, bool) {
	if i := slices.IndexFunc(g.Followers, func(f Follower) bool { return f.ID == id }); i >= 0 {
		return g.Followers[i], true
	}
	return Follower{}, false
}

func (a *assessment) checkNode(o observed) {
	if !o.Alive {
		// Clients may come and go, unless they can be lord.
		if o.Control == host.Voter || o.canBeLord() {
			a.add(a.self, host.Problem{
				Kind: NodeDown, Node: o.Name, Cause: fmt.Sprintf("%s %s is down or unreachable", o.Role(), o.Name),
				Remedy: fmt.Sprintf("start %s or repair its network; if it is lost for good, run `cohort forget %[1]s`", o.Name),
			})
		}
		return
	}

	a.checkName(o)
	a.checkDisk(o)
	for _, g := range a.self.report.Groups {
		if slices.Contains(g.Voters, o.ID) || (o.IsClient() && !o.Leaving) {
			a.checkReplication(o, g.Name)
		}
	}

	if o.silent > silentAfter && a.counts(o) {
		a.add(a.self, host.Problem{
			Kind: NodeNotReporting, Node: o.Name,
			Cause: fmt.Sprintf("%s has received no health report from %s for %s, although gossip considers it alive",
				a.self.Name, o.Name, seconds(o.silent)),
			Remedy: fmt.Sprintf("allow TCP on the cluster port between %s and %s, and check the load and the log of %[2]s",
				a.self.Name, o.Name),
		})
	}
}

func (a *assessment) checkDisk(o observed) {
	latency, stalled := o.reportWithin(silentAfter).Disk()
	switch {
	case stalled > 0:
		a.add(o, host.Problem{
			Kind: DiskStalled, Cause: fmt.Sprintf("a write to the raft log of %s has not returned for %s", o.Name, seconds(stalled)),
			Remedy: fmt.Sprintf("check the volume of the data directory and the kernel log on %s", o.Name),
		})
	case latency > SlowSync:
		a.add(o, host.Problem{
			Kind: DiskSlow, Cause: fmt.Sprintf("writes to the raft log of %s take %s", o.Name, latency.Round(time.Millisecond)),
			Remedy: fmt.Sprintf("move the data directory of %s to a faster volume, or move other I/O off its volume", o.Name),
		})
	}
}

// checkReplication uses the voter's report as well as the leader's, so that a voter that has just started does not count
// before the leader has reached it.
func (a *assessment) checkReplication(o observed, group string) {
	leader, view, hasLeader := a.leaderOf(group, currentFor)
	f, _ := view.follower(o.ID)
	own, _ := o.reportWithin(currentFor).group(group)
	reporter := leader
	cause := ""
	switch {
	case a.leaderReachesNoFollower(view):
		if o.ID != leader.ID {
			return
		}
		cause = fmt.Sprintf("leads raft group %s, but only its heartbeats reach the followers", group)
	case f.LastContact > stalledAfter:
		cause = fmt.Sprintf("has not responded to %s, the leader of raft group %s, for %s", leader.Name, group, seconds(f.LastContact))
	case f.Stalled > stalledAfter:
		cause = fmt.Sprintf("has stored nothing from %s, the leader of raft group %s, for %s (lag %d)",
			leader.Name, group, seconds(f.Stalled), f.Lag)
	case own.Leaderless && hasLeader:
		reporter = o
		cause = fmt.Sprintf("has no contact with %s, the leader of raft group %s", leader.Name, group)
	default:
		return
	}

	if o.IsClient() {
		a.add(reporter, host.Problem{
			Kind: ClientNotReplicating, Node: o.Name, Cause: "client " + o.Name + " " + cause,
			Remedy: fmt.Sprintf("check the log and the disk of %s, TCP to its cluster port, and the path MTU, or replace it", o.Name),
		})
		return
	}

	a.add(reporter, host.Problem{
		Kind: VoterNotReplicating, Node: o.Name, Cause: "voter " + o.Name + " " + cause,
		Remedy: fmt.Sprintf("check the log and the disk of %s, TCP to its cluster port, and the path MTU; "+
			"do not stop another voter until this has cleared", o.Name),
	})
}

// leaderReachesNoFollower reports whether there are several followers and all respond to heartbeats but are stalled
// although their disks work. The likely fault is then the leader's network path. The stalls begin at different times.
func (a *assessment) leaderReachesNoFollower(view Group) bool {
	followers := slices.DeleteFunc(slices.Clone(view.Followers), func(f Follower) bool { return a.node(f.ID).isDownClient() })
	var longest time.Duration
	for _, f := range followers {
		if f.LastContact > stalledAfter/5 || f.Stalled <= stalledAfter/5 {
			return false
		}
		longest = max(longest, f.Stalled)
	}
	return len(followers) > 1 && longest > stalledAfter && !slices.ContainsFunc(a.nodes, func(o observed) bool {
		g, _ := o.reportWithin(silentAfter).group(view.Name)
		return g.SyncStalled > 0
	})
}

// groupTasks says what needs the quorum of each raft group.
var groupTasks = map[string]string{"control": "elect lords or grant locks", "cache": "update the shared caches and limits"}

// checkQuorums checks that each raft group has a leader, and returns how many more voters may fail.
func (a *assessment) checkQuorums() (tolerance int) {
	tolerance = len(a.nodes)
	var lost []string
	var detail, shrinking string
	running := true
	for _, g := range a.self.report.Groups {
		var working []observed
		var missing []string
		for _, id := range g.Voters {
			if o := a.node(id); a.counts(o) {
				working = append(working, o)
			} else {
				missing = append(missing, o.Name)
			}
		}

		quorum := len(g.Voters)/2 + 1
		tolerance = min(tolerance, a.spare("raft group "+g.Name, working, quorum))
		if _, _, ok := a.leaderOf(g.Name, currentFor); ok || g.Leader != "" || (!g.Leaderless && len(working) >= quorum) {
			continue
		}

		lost = append(lost, groupTasks[g.Name])
		detail = fmt.Sprintf("%d of the %d voters must be running and connected", quorum, len(g.Voters))
		slices.SortFunc(missing, natural.Compare)
		if len(missing) > 0 {
			detail += "; missing: " + strings.Join(missing, ", ")
		}

		running = running && g.MajorityRunning
		if len(g.Voters) == 2 {
			shrinking = "; to remove one of two voters, start it and run `cohort leave` on it"
		}
	}

	if len(lost) == 0 {
		return tolerance
	}

	remedy := "start or reconnect the missing voters" + shrinking +
		"; if they are running, `cohort status` on them shows whether they have a quorum" +
		lastResort + "if a majority is lost for good, stop the remaining nodes and run `cohort recover` on one of them" + recoveryRisk
	if running { // the other nodes may have a quorum, and a recovery would then split the cluster
		remedy = cachefsm.ReconnectRemedy
	}

	if a.self.starved() || (running && slices.ContainsFunc(a.nodes, observed.starved)) {
		remedy = "the other voters may be working, so resolve cpu-starved first"
	}

	isForeign := func(p api.Problem) bool { return host.ProblemKind(p.Kind) == ForeignCluster && p.Node == a.self.Name }
	if slices.ContainsFunc(a.problems, isForeign) { // a second recovery would create a third cluster
		remedy = "the voters may have been replaced, so do not recover this node"
	}

	cause := fmt.Sprintf("%s has no quorum (%s), so it cannot %s", a.self.Name, detail, strings.Join(lost, ", and cannot "))
	a.add(a.self, host.Problem{Kind: NoQuorum, Cause: cause, Remedy: remedy})
	return 0
}

// deferToQuorum replaces the remedies that cannot work without a quorum, and the causes that repeat it, if there is none.
func (a *assessment) deferToQuorum() {
	if !slices.ContainsFunc(a.problems, func(p api.Problem) bool { return host.ProblemKind(p.Kind) == NoQuorum }) {
		return
	}
	for i := range a.problems {
		switch p := &a.problems[i]; host.ProblemKind(p.Kind) {
		case NodeDown:
			p.Remedy = "start " + p.Node + " or repair its network"
		case NoLord:
			p.Cause = fmt.Sprintf("legion %s has no lord as far as %s can see, so its daemons and jobs do not run", p.Subject, p.Node)
			p.Remedy = "restore the quorum first"
		}
	}
}

// spare returns by how many nodes working exceeds the named quorum. If there is no spare one, each of them is required.
func (a *assessment) spare(name string, working []observed, quorum int) int {
	if len(working) <= quorum {
		for _, o := range working {
			a.required[o.ID] = append(a.required[o.ID], name)
		}
	}
	return max(len(working)-quorum, 0)
}

// checkDaemons reports the failing daemons of o, except those that have already made their legion unhealthy.
func (a *assessment) checkDaemons(o observed) {
	for _, d := range o.reportWithin(silentAfter).Daemons {
		if d.Fault == "" || slices.ContainsFunc(a.problems, func(p api.Problem) bool {
			return host.ProblemKind(p.Kind) == LegionUnhealthy && p.Subject == d.Legion
		}) {
			continue
		}
		a.add(o, host.Problem{
			Kind: d.Fault, Subject: d.Name, Cause: fmt.Sprintf("daemon %s on %s is failing: %s", d.Name, o.Name, d.Failure),
			Remedy: fmt.Sprintf("read its output with `cohort logs %s`, and fix the daemon or what it depends on", d.Name),
		})
	}
}

func (a *assessment) describe(o observed) api.NodeHealth {
	out := api.NodeHealth{
		Name: o.Name, ID: o.ID, Address: o.Addr, Self: o.Self, Role: o.Role(), State: api.NodeOK, Draining: o.Draining,
		RequiredFor: append([]string{}, a.required[o.ID]...), Groups: []api.ReplicaHealth{},
	}

	if !o.Alive {
		out.State = api.NodeDown
	} else if !a.counts(o) {
		out.State = api.NodeFaulty
	}

	if o.report != nil {
		out.Version = o.report.Version
		out.LastContact = new(o.age)
	}

	for _, g := range a.self.report.Groups {
		r := api.ReplicaHealth{Group: g.Name}
		leader, view, ok := a.leaderOf(g.Name, currentFor)
		if f, follows := view.follower(o.ID); follows {
			r.Lag = new(f.Lag)
			r.LastContact = new(f.LastContact)
		} else if (ok && leader.ID == o.ID) || (!ok && g.Leader == o.ID) {
			r.Leader = true
			r.Lag = new(uint64(0))
			r.LastContact = new(time.Duration(0))
		}

		if own, ok := o.reportWithin(silentAfter).group(g.Name); ok {
			r.SyncLatency = new(max(own.SyncLatency, own.SyncStalled))
		}
		out.Groups = append(out.Groups, r)
	}
	return out
}

func seconds(d time.Duration) time.Duration { return d.Round(time.Second) }
