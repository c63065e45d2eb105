package rollout

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cohortd/cohort/api"
)

// startTimeout, plus the settle time, is how long a changed daemon may take to become healthy.
const startTimeout = 2 * time.Minute

// settleGate holds a rollout until what it changes has been healthy for the settle time, on all nodes that have the change.
// It ignores everything else, so that an unrelated fault does not block the rollout.
type settleGate struct {
	settle  time.Duration // 0 disables the gate
	watched api.Changes   // of all nodes together, so that a node that got the change in an earlier rollout counts too
	nodes   []changedNode

	skipUpstreams bool

	runs  []string // the watched epochs and processes at the last poll; any difference restarts the settle time
	since time.Time
}

// changedNode is a node that has applied the change.
type changedNode struct {
	id      string
	before  api.Status
	changes api.Changes
}

// fault is a reason why a node is not healthy.
type fault struct {
	text   string
	legion string // empty if it concerns none
	daemon string // set if it is the state of a daemon
	absent string // the ID of the node whose stop or death would explain the fault; empty if none would
	final  bool   // waiting is pointless
}

func (f *fault) Error() string { return f.text }

func (g *settleGate) watch(c api.Changes) {
	g.watched.Legions = append(g.watched.Legions, c.Legions...)
	g.watched.Daemons = append(g.watched.Daemons, c.Daemons...)

	if g.settle > 0 && !g.skipUpstreams {
		g.watched.Upstreams = append(g.watched.Upstreams, c.Upstreams...)
		slices.Sort(g.watched.Upstreams)
		g.watched.Upstreams = slices.Compact(g.watched.Upstreams)
	}
}

// forget stops watching a node.
func (g *settleGate) forget(id string) {
	g.nodes = slices.DeleteFunc(g.nodes, func(n changedNode) bool { return n.id == id })
}

// wait returns nil when the gate opens. It returns at once if the last node has started nothing new.
func (g *settleGate) wait(ctx context.Context, client memberClient) error {
	if len(g.nodes) == 0 {
		return nil
	}

	newest := g.nodes[len(g.nodes)-1]
	unconnected := g.watched.Upstreams // those that have not accepted a connection from newest yet

	var last *fault // a failover removes the daemon that caused it from the status
	for start := time.Now(); g.settle > 0; time.Sleep(2 * reloadPollInterval) {
		var runs []string
		var faults []*fault
		for _, n := range g.nodes {
			s, err := waitForResponse(ctx, client, n.id)
			if err != nil {
				return &fault{text: fmt.Sprintf("node %s stopped responding: %v", n.before.Node, err), absent: n.id}
			}
			r, f := n.inspect(s, g.watched)
			runs = append(runs, r...)
			faults = append(faults, f...)
		}

		if f := find(faults, func(f *fault) bool { return f.final }); f != nil {
			if last != nil && f.daemon == "" && f.legion == last.legion {
				f.text += "\n" + last.text
			}
			return f
		}

		last = cmp.Or(find(faults, func(f *fault) bool { return f.daemon != "" }), last)
		slices.Sort(runs)
		if runs = slices.Compact(runs); len(faults) > 0 || !slices.Equal(runs, g.runs) {
			g.runs = runs
			g.since = time.Now()
		}

		// Measured before connecting, because the daemons are not observed during a slow attempt.
		settled := time.Since(g.since) >= g.settle
		var connectErr error
		if len(faults) == 0 { // a changed daemon may be the upstream
			unconnected, connectErr = checkUpstreams(ctx, client, newest.before, unconnected)
		}

		switch timeout := startTimeout + g.settle; {
		case settled && len(unconnected) == 0:
			return nil
		case settled && connectErr != nil && time.Since(start) >= g.settle:
			text := connectErr.Error() + "\nthis node already has the change; start the upstream, and run the command again\n" +
				"--force or --settle 0 skips this check, for example for an upstream that runs only on the lord"
			return &fault{text: text, absent: newest.id}
		case len(faults) > 0 && time.Since(start) > timeout:
			return &fault{text: fmt.Sprintf("after %v, %v", timeout, faults[0]), legion: faults[0].legion}
		case g.since.Sub(start) > 2*timeout: // the polls have missed every fault
			return &fault{text: fmt.Sprintf("the changed daemons did not keep running for %v", g.settle)}
		}
	}
	return nil
}

// inspect returns the new binary and the watched epochs and processes in the node's status s, and what is wrong with them.
func (n changedNode) inspect(s api.Status, watched api.Changes) (runs []string, faults []*fault) {
	if s.Incarnation != n.before.Incarnation || s.Upgrade == nil {
		return nil, []*fault{{text: "node " + s.Node + " has restarted; see its log", absent: n.id, final: true}}
	}
	if s.StopRequested {
		return nil, []*fault{{text: "node " + s.Node + " is stopping", absent: n.id, final: true}}
	}
	if s.Version != n.before.Version {
		runs = append(runs, fmt.Sprint(s.Node, s.Version))
	}

	legions := slices.DeleteFunc(slices.Clone(s.Legions), func(l api.Legion) bool {
		return l.Stopped || !slices.Contains(watched.Legions, l.Name)
	})
	for _, d := range s.Daemons {
		if !slices.ContainsFunc(legions, func(l api.Legion) bool { return l.Name == d.Legion }) &&
			(d.Legion != "" || !slices.Contains(watched.Daemons, d.Name)) {
			continue
		}

		runs = append(runs, fmt.Sprint(s.Node, d.Name, d.PID, d.Restarts))
		old := find(n.before.Daemons, func(o api.Daemon) bool { return o.Name == d.Name })
		outdated := slices.Contains(s.Upgrade.ChangedDaemons, d.Name) || slices.Contains(s.Upgrade.Changed, d.Legion)
		if outdated && d.PID != 0 && d.PID == old.PID {
			faults = append(faults, &fault{text: fmt.Sprintf("daemon %s on %s has not been replaced", d.Name, s.Node), legion: d.Legion})
		} else if !isServing(d) {
			repairing := isUnhealthy(old) && (slices.Contains(n.changes.Daemons, d.Name) || slices.Contains(n.changes.Legions, d.Legion))
			// The cause of a crash loop may have been fixed outside the configuration, so the next run decides.
			retrying := isUnhealthy(old) && d.LastExit != "" && endedRuns(d) == endedRuns(old)
			faults = append(faults, &fault{
				text:   describeDaemon(s.Node, d),
				legion: d.Legion,
				daemon: d.Name,
				final:  isUnhealthy(d) && !repairing && !retrying,
			})
		}
	}

	for _, l := range legions {
		old := find(n.before.Legions, func(o api.Legion) bool { return o.Name == l.Name })
		if l.Lord != "" {
			runs = append(runs, fmt.Sprint(l.Name, l.Epoch, l.Lord))
		} else { // each further member may complete its quorum
			runs = append(runs, fmt.Sprint(l.Name, s.Node))
		}

		add := func(final bool, format string, args ...any) {
			faults = append(faults, &fault{text: fmt.Sprintf(format, args...), legion: l.Name, final: final})
		}
		switch m, was := legionMember(l, s.Node), legionMember(old, s.Node); {
		case m.HeldDown && !was.HeldDown, m.SuspendedFor > 0 && was.SuspendedFor == 0:
			add(true, "%s has failed as lord of legion %s; see `cohort events` and `cohort logs`", s.Node, l.Name)
		case m.CheckFailing && !was.CheckFailing:
			add(true, "a legion-check of legion %s fails on %s", l.Name, s.Node)
		case l.Lord == "" && old.Lord != "", l.Lord == s.Node && !l.IsLord:
			add(false, "legion %s has no lord: %s", l.Name, l.Reason)
		}
	}
	return runs, faults
}

// endedRuns returns how many times the daemon has exited.
func endedRuns(d api.Daemon) int {
	if d.State == "backoff" {
		return d.Restarts + 1
	}
	return d.Restarts
}

func describeDaemon(node string, d api.Daemon) string {
	text := fmt.Sprintf("daemon %s on %s is not healthy: %s", d.Name, node, cmp.Or(d.HealthError, d.LastExit, "it is still starting"))
	if len(d.Output) > 0 && d.LastExit != "" {
		text += "\nlast output: " + d.Output[len(d.Output)-1]
	}
	return text
}

func isServing(d api.Daemon) bool { return d.State == "running" && d.Health == "healthy" }

func isUnhealthy(d api.Daemon) bool { return d.Health == "unhealthy" }

func legionMember(l api.Legion, node string) api.LegionMember {
	return find(l.Members, func(m api.LegionMember) bool { return m.Node == node })
}

// find returns the first element that matches, or the zero value.
func find[T any](list []T, match func(T) bool) (found T) {
	if i := slices.IndexFunc(list, match); i >= 0 {
		return list[i]
	}
	return found
}
