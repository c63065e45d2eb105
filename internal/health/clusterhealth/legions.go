package clusterhealth

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/legion"
)

// legionView is a legion as one member reports it.
type legionView struct {
	Legion
	from observed
}

// legionNames returns the sorted names of the legions in all reports. It includes the last reports of nodes that are
// down, so that a legion does not disappear when all of its members fail.
func (a *assessment) legionNames() (names []string) {
	for _, o := range a.nodes {
		if o.report != nil {
			for _, l := range o.report.Legions {
				names = append(names, l.Name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// views returns the views of a legion in the reports that are no older than maxAge.
func (a *assessment) views(name string, maxAge time.Duration) (out []legionView) {
	for _, o := range a.nodes {
		for _, l := range o.reportWithin(maxAge).Legions {
			if l.Name == name {
				out = append(out, legionView{l, o})
			}
		}
	}
	return out
}

// maintenance returns the latest state of a legion in any report, including those of nodes that are down.
func (a *assessment) maintenance(name string) (m lord.Maintenance) {
	for _, o := range a.nodes {
		for _, l := range cmp.Or(o.report, &Report{}).Legions {
			if l.Name == name {
				m = m.Latest(l.Maintenance)
			}
		}
	}
	return m
}

// addresses returns the sorted floating addresses of a legion's candidates. The last reports of nodes that are down count only
// if no candidate is up, because their configuration may be outdated.
func (a *assessment) addresses(name string) []string {
	byAlive := map[bool][]string{}
	anyAlive := false
	for _, o := range a.nodes {
		for _, l := range cmp.Or(o.report, &Report{}).Legions {
			if l.Name == name && l.CanBeLord {
				byAlive[o.Alive] = append(byAlive[o.Alive], l.Addresses...)
				anyAlive = anyAlive || o.Alive
			}
		}
	}

	addresses := byAlive[anyAlive]
	slices.Sort(addresses)
	return slices.Compact(addresses)
}

// authority ranks the views of one epoch. This node's own view is the most recent, unless its replica is cut off.
func (a *assessment) authority(v legionView) int {
	switch {
	case v.from.Self && a.counts(v.from) && !slices.ContainsFunc(v.from.report.Groups, func(g Group) bool { return g.Leader == "" }):
		return 3
	case v.Lord == v.from.ID:
		return 2
	case v.Lord != "" || v.ExternalLord != "":
		return 1
	}
	return 0
}

// checkLegion returns the state of a legion, and how many more failures the cluster tolerates as far as that legion is concerned.
func (a *assessment) checkLegion(name string) (out api.LegionHealth, tolerance int) {
	maintenance := a.maintenance(name)
	out = api.LegionHealth{
		Name:    name,
		Stopped: maintenance.Stopped,
		Paused:  maintenance.Paused,
		Members: []string{},
		Daemons: []api.DaemonHealth{},
	}
	out.Addresses = a.addresses(name)

	views := a.views(name, currentFor)
	if len(views) == 0 {
		views = a.views(name, silentAfter)
	}

	if len(views) == 0 {
		// A node that sends no reports may be a member, and lord.
		if !out.Stopped && !slices.ContainsFunc(a.nodes, func(o observed) bool {
			return o.Alive && o.reportWithin(silentAfter).Groups == nil
		}) {
			a.addNoLord(a.self, name, "all of its members are down", true)
		}
		return out, 0
	}

	v := slices.MaxFunc(views, func(x, y legionView) int {
		return cmp.Or(cmp.Compare(x.Epoch, y.Epoch), cmp.Compare(a.authority(x), a.authority(y)))
	})
	out.Epoch = v.Epoch
	out.Quorum = v.Quorum

	hasRoleCheck := slices.ContainsFunc(views, func(other legionView) bool { return other.HasRoleCheck })
	ended := slices.ContainsFunc(views, func(other legionView) bool { return other.Ended && other.Epoch == v.Epoch })
	switch lord := a.node(v.Lord); {
	case v.ExternalLord != "":
		out.Lord = v.ExternalLord
	case out.Stopped && (v.Lord == "" || !lord.Alive || ended):
	case v.Lord == "" && (v.Suspended || v.Blocked):
		a.add(v.from, host.Problem{
			Kind: NoLord, Node: a.self.Name, Subject: name, Cause: fmt.Sprintf("legion %s has no lord: %s", name, v.Reason),
			Remedy: fmt.Sprintf("find the failure in the log of that node and fix it, "+
				"then run `cohort legion clear %s` to elect a lord at once", name),
		})
	case v.Lord == "" && v.AwaitsCheck && hasRoleCheck:
		a.add(v.from, host.Problem{
			Kind: NoLord, Node: a.self.Name, Subject: name, Cause: fmt.Sprintf("legion %s has no lord: %s", name, v.Reason),
			Remedy: "read the output of the checks in the log of the member that should have the role, and repair or undrain it; " +
				"if it is lost, promote another, which cohort does not do, or step down to a barred member whose data is current",
		})
	case v.Lord == "" && v.AwaitsCheck:
		a.add(v.from, host.Problem{
			Kind: NoLord, Node: a.self.Name, Subject: name, Cause: fmt.Sprintf("legion %s has no lord: %s", name, v.Reason),
			Remedy: "fix what the required legion-check tests or what the stuck member waits for, or start another member; " +
				"a lord is then elected automatically",
		})
	case v.Lord == "":
		// If enough members are up but none is eligible, the cause is a drain and not a node that is down.
		up := slices.DeleteFunc(slices.Clone(v.Members), func(m LegionMember) bool { return !a.node(m.ID).Alive })
		a.addNoLord(v.from, name, v.Reason, len(up) < v.Quorum || slices.ContainsFunc(up, func(m LegionMember) bool { return !m.Ineligible }))
	case !lord.Alive:
		a.addNoLord(v.from, name, fmt.Sprintf("its lord %s is down, and the lease has not expired yet", lord.Name), true)
	case ended:
		a.addNoLord(v.from, name, fmt.Sprintf("%s is no longer lord, and its lease has not expired yet", lord.Name), false)
	default:
		out.Lord = lord.Name
		for _, d := range lord.reportWithin(silentAfter).Daemons {
			if d.Legion == name && d.Epoch == v.Epoch {
				out.Daemons = append(out.Daemons, api.DaemonHealth{Name: d.Name, State: d.State, Health: d.Health, Restarts: d.Restarts})
				if d.NotIsolated != "" { // the daemons of a legion share one namespace, and so one reason
					out.Notice = fmt.Sprintf("the daemons of legion %s on %s are not isolated in a PID namespace, because %s. "+
						"If the node and its "+
						"guardian are killed together, processes of these daemons can keep running beside those of the next lord; "+
						"see docs/daemons.md",
						name, lord.Name, d.NotIsolated)
				}
			}
		}

		if v.Unhealthy != "" {
			remedy := "read `cohort logs` and fix the cause on " + lord.Name
			if !hasRoleCheck { // a second member with the role may be stale
				remedy += fmt.Sprintf("; `cohort step-down %s` moves the legion to another member", name)
			}
			a.add(v.from, host.Problem{
				Kind: LegionUnhealthy, Node: lord.Name, Subject: name, Cause: fmt.Sprintf("legion %s is unhealthy: %s", name, v.Unhealthy),
				Remedy: remedy,
			})
		}
	}

	// Work that runs outside the lease overlaps after any fault, so this notice replaces the one about namespaces.
	if i := slices.IndexFunc(views, func(v legionView) bool { return v.Notice != "" }); i >= 0 {
		out.Notice = "on " + views[i].from.Name + ", " + views[i].Notice
	}

	// A member that has just started, or has the wrong secret, knows only some of the members.
	widest := slices.MaxFunc(views, func(x, y legionView) int {
		return cmp.Or(cmp.Compare(len(x.Members), len(y.Members)), cmp.Compare(a.authority(x), a.authority(y)))
	})
	var working []observed
	for _, m := range widest.Members {
		o := a.node(m.ID)
		if !o.Alive {
			continue
		}

		out.Members = append(out.Members, o.Name)
		if m.ID != v.Lord && !out.Stopped {
			a.checkStandby(widest, o, m)
		}

		if a.counts(o) {
			if working = append(working, o); !m.Ineligible && !o.Draining {
				out.Candidates = append(out.Candidates, o.Name)
			}
		}
	}

	slices.SortFunc(out.Members, a.compareNames)
	slices.SortFunc(out.Candidates, a.compareNames)
	tolerance = a.spare("legion "+name, working, v.Quorum)
	if hasRoleCheck { // it has one candidate by design, so the cluster's tolerance would always be 0
		a.checkRoles(name, v.Lord)
		return out, tolerance
	}

	out.FailureTolerance = min(tolerance, max(len(out.Candidates)-1, 0))
	return out, out.FailureTolerance
}

// checkRoles reports a legion that has a barred candidate, or whose role check passes on several members that are or could
// become lord. The latter are not barred if there is no lord, or if they run an earlier version. Each member times its own
// check, so a reload or restart of another node does not hide the problem.
func (a *assessment) checkRoles(name, lordID string) {
	var names []string   // of the members with the role
	var other legionView // a member that is not lord, and if possible one that is barred
	for _, v := range a.views(name, silentAfter) {
		isLord := v.from.ID == lordID
		isCandidate := v.CanBeLord && !v.from.Draining
		if (!v.Barred && v.RolePassedFor < legion.RoleConflictAfter) || (!isLord && !isCandidate) {
			continue
		}

		if isLord {
			names = append(names, v.from.Name+" (lord)")
			continue
		}
		if v.RolePassedFor > 0 {
			names = append(names, v.from.Name)
		}
		if v.Barred || !other.Barred {
			other = v
		}
	}

	p := host.Problem{Kind: RoleConflict, Subject: name}
	switch {
	case len(names) > 1:
		p.Cause = fmt.Sprintf("the role check of legion %s passes on more than one member: %s", name, strings.Join(names, ", "))
	case other.Barred:
		p.Cause = fmt.Sprintf("%s had the role of legion %s beside a lord with the role", other.from.Name, name)
	default:
		return
	}

	p.Remedy = "demote the stale member, or run `cohort drain` on it, before the lord stops; it may otherwise become lord"
	if other.Barred {
		p.Remedy = fmt.Sprintf("%s is barred from becoming lord until it has lacked the role for %.0f s, so demote it; "+
			"if its data is current, run `cohort step-down %s --to %[1]s` instead", other.from.Name, legion.RoleConflictAfter.Seconds(), name)
	}
	a.add(other.from, p)
}

// compareNames orders the names of nodes as a.nodes is ordered, with the voters first.
func (a *assessment) compareNames(x, y string) int {
	position := func(name string) int {
		return slices.IndexFunc(a.nodes, func(o observed) bool { return o.Name == name })
	}
	return cmp.Compare(position(x), position(y))
}

// addNoLord reports a legion without a lord. blameDown states that a member that is down, if there is one, is the cause.
func (a *assessment) addNoLord(reporter observed, legion, reason string, blameDown bool) {
	a.add(reporter, host.Problem{
		Kind: NoLord, Node: a.self.Name, Subject: legion, Cause: fmt.Sprintf("legion %s has no lord: %s", legion, reason),
		Remedy: "unless a failover is in progress, start the missing members, finish a rollout with `cohort reload --all`, " +
			"or cancel a drain with `cohort drain --off`; `cohort legion` on a member shows the votes",
	})
	if blameDown && slices.ContainsFunc(a.nodes, func(o observed) bool {
		return !o.Alive && o.report != nil && slices.ContainsFunc(o.report.Legions, func(l Legion) bool { return l.Name == legion })
	}) {
		a.problems[len(a.problems)-1].CausedBy = string(NodeDown)
	}
}

// checkStandby reports a member that is not lord and would probably fail as lord.
func (a *assessment) checkStandby(v legionView, o observed, m LegionMember) {
	p := host.Problem{Kind: StandbyUnhealthy, Node: o.Name, Subject: v.Name}
	switch {
	case m.CheckError != "":
		p.Cause = fmt.Sprintf("%s is not fit to become lord of legion %s: %s", o.Name, v.Name, m.CheckError)
		p.Remedy = fmt.Sprintf("fix what the legion-check tests on %s", o.Name)
	case m.HeldDown, m.WasHeldDown:
		p.Cause = fmt.Sprintf("%s failed as lord of legion %s and is held down", o.Name, v.Name)
		if !m.HeldDown {
			p.Cause = fmt.Sprintf("%s failed as lord of legion %s, and the failure is still on record", o.Name, v.Name)
		}
		p.Remedy = fmt.Sprintf("find the failure with `cohort events` and `cohort logs`, fix it on %s if it persists, "+
			"then run `cohort legion clear %s`", o.Name, v.Name)
	default:
		return
	}
	a.add(v.from, p)
}
