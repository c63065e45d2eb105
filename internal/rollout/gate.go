package rollout

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// startTimeout, plus the settle time, is how long a changed daemon may take to become healthy, unless its health check
// allows more.
const startTimeout = 2 * time.Minute

// settleAdvice follows the error about a daemon whose runs are shorter than the settle time.
const settleAdvice = "if a daemon is meant to exit that often, use a --settle that is shorter than its runs, or --settle 0"

// settleGate holds a rollout or restart until what it changes has been healthy for the settle time, on all nodes that have the change.
// It ignores everything else, so that an unrelated fault does not block the rollout.
type settleGate struct {
	settle  time.Duration // 0 disables the gate
	watched api.Changes   // of all nodes together, so that a node that got the change in an earlier rollout counts too
	nodes   []changedNode

	admin         adminClient // checks the watched upstreams; it may be nil if there are none
	skipUpstreams bool

	runs  []string // the watched epochs and processes at the last poll; any difference restarts the settle time
	since time.Time
}

// changedNode is a node that has applied the change.
type changedNode struct {
	id      string
	before  api.Status
	changes api.Changes
	earlier api.RolloutFailure // see rollout.earlierFailure

	// restarted is set if the change is a restart of this daemon, and not a reload. The gate keeps it up to date.
	restarted *api.Daemon
}

// fault is a reason why a node is not healthy.
type fault struct {
	text      string
	node      string // the ID of the node that the gate has found it on; empty for an upstream
	legion    string // empty if it concerns none
	daemon    string // set if it is the state of a daemon
	absent    string // the ID of the node whose stop or death would explain the fault; empty if none would
	final     bool   // waiting is pointless
	noRetreat bool   // moving the legion would not repair it
	undecided bool   // a required check has no verdict yet
	cause     error  // for errors.Is; it may be nil

	startTimeout time.Duration // how long the daemon's configuration lets it stop and start; 0 if it has no health check
}

func (f *fault) Error() string { return f.text }

func (f *fault) Unwrap() error { return f.cause }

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
func (g *settleGate) wait(ctx context.Context, client statusClient) error {
	if len(g.nodes) == 0 {
		return nil
	}

	newest := g.nodes[len(g.nodes)-1]
	unconnected := g.watched.Upstreams // those that have not accepted a connection from newest yet

	var last *fault // a failover removes the daemon that caused it from the status
	timeout := startTimeout + g.settle
	for start := time.Now(); g.settle > 0; clock.Sleep(ctx, 2*reloadPollInterval) {
		if err := ctx.Err(); err != nil {
			return err
		}

		var runs []string
		var faults []*fault
		for _, n := range g.nodes {
			s, err := waitForResponse(ctx, client, n.id)
			if err != nil {
				return n.notResponding(err)
			}
			r, found := n.inspect(s, g.watched)
			for _, f := range found {
				f.node = n.id
			}
			runs = append(runs, r...)
			faults = append(faults, found...)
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
			unconnected, connectErr = checkUpstreams(ctx, g.admin, newest.before, unconnected)
		}

		for _, f := range faults {
			timeout = max(timeout, f.startTimeout+g.settle)
			if f.undecided { // the settings of the check bound this wait
				timeout = max(timeout, time.Since(start)+startTimeout)
			}
		}

		switch {
		case settled && len(unconnected) == 0:
			return nil
		case settled && connectErr != nil && time.Since(start) >= g.settle:
			text := connectErr.Error() + "\nthis node already has the change; start the upstream, and run the command again\n" +
				"--force or --settle 0 skips this check, for example for an upstream that runs only on the lord"
			return &fault{text: text, absent: newest.id}
		case len(faults) > 0 && time.Since(start) > timeout:
			faults[0].text = fmt.Sprintf("after %v, %v", timeout, faults[0])
			return faults[0]
		case g.since.Sub(start) > 2*timeout: // the polls have missed every fault
			return &fault{text: fmt.Sprintf("the changed daemons did not keep running for %v\n%s", g.settle, settleAdvice)}
		}
	}
	return nil
}

// inspect returns the new binary and the watched epochs and processes in the node's status s, and what is wrong with them.
func (n changedNode) inspect(s api.Status, watched api.Changes) (runs []string, faults []*fault) {
	if f := n.inspectNode(s); f != nil {
		return nil, []*fault{f}
	}
	if n.restarted != nil {
		return n.inspectRestarted(s)
	}
	if s.Version != n.before.Version || n.earlier.NodeID != "" {
		runs = append(runs, fmt.Sprint(s.Node, s.Version))
	}
	if f := remainingFault(s, n.earlier); f != nil {
		faults = append(faults, f)
	}

	// The status omits a changed daemon between the exit of its old guardian and the start of the new one.
	for _, name := range n.changes.Daemons {
		if !slices.ContainsFunc(s.Daemons, func(d api.Daemon) bool { return d.Name == name }) {
			faults = append(faults, &fault{text: fmt.Sprintf("daemon %s on %s has not been started", name, s.Node)})
		}
	}

	legions := slices.DeleteFunc(slices.Clone(s.Legions), func(l api.Legion) bool {
		return l.Stopped || !slices.Contains(watched.Legions, l.Name)
	})
	for _, d := range s.Daemons {
		if !slices.ContainsFunc(legions, func(l api.Legion) bool { return l.Name == d.Legion }) &&
			(d.Legion != "" || !slices.Contains(watched.Daemons, d.Name)) {
			continue
		}

		runs = append(runs, runID(s, d))
		old := find(n.before.Daemons, func(o api.Daemon) bool { return o.Name == d.Name })
		outdated := slices.Contains(s.Upgrade.ChangedDaemons, d.Name) || slices.Contains(s.Upgrade.Changed, d.Legion)
		if outdated && d.PID != 0 && d.PID == old.PID {
			text := fmt.Sprintf("daemon %s on %s has not been replaced", d.Name, s.Node)
			faults = append(faults, &fault{text: text, legion: d.Legion, startTimeout: allowedStart(s, d)})
		} else if !isServing(d) {
			repairing := isUnhealthy(old) && (slices.Contains(n.changes.Daemons, d.Name) || slices.Contains(n.changes.Legions, d.Legion))
			// The cause of a crash loop may have been fixed outside the configuration, so the next run decides.
			retrying := isUnhealthy(old) && d.LastExit != "" && endedRuns(d) == endedRuns(old)
			faults = append(faults, daemonFault(s, d, isUnhealthy(d) && !repairing && !retrying))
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

		// stop adds a fault that moving the legion would not repair, so it causes no retreat.
		stop := func(format string, args ...any) {
			faults = append(faults, &fault{text: fmt.Sprintf(format, args...), legion: l.Name, final: true, noRetreat: true})
		}

		m := legionMember(l, s.Node)
		was := legionMember(old, s.Node)
		unfit := failsRequiredCheck(m)
		switch {
		case unfit && was.RequiredCheck != api.CheckFailed:
			add(true, "a required legion-check of legion %s fails on %s", l.Name, s.Node)
		case unfit && hasFailed(was) && slices.Contains(n.changes.Legions, l.Name): // each wrong fix would exclude one more member
			stop("a required legion-check of legion %s still fails on its former lord %s\n"+
				"if that is expected, use --settle 0; for a check that only one member should pass, set role=yes", l.Name, s.Node)
		case lostRole(m), old.IsLord && m.RoleCheck == api.CheckFailed && was.RoleCheck != api.CheckFailed:
			stop("the role check of legion %s fails on %s, which was its lord; see its log\n"+
				"if that is expected, because another member has the role, use --settle 0", l.Name, s.Node)
		case duplicatesRole(l, m):
			stop("the role check of legion %s passes on %s, and also on its lord %s\n"+
				"fix the check, or demote or drain the stale member; --settle 0 skips this test", l.Name, s.Node, l.Lord)
		case m.HeldDown && !was.HeldDown, m.SuspendedFor > 0 && was.SuspendedFor == 0:
			add(true, "%s has failed as lord of legion %s; see `cohort events` and `cohort logs`", s.Node, l.Name)
		case (m.RequiredCheck == api.CheckUndecided || m.RoleCheck == api.CheckUndecided) && !m.Arbiter:
			text := fmt.Sprintf("a required legion-check of legion %s is undecided on %s", l.Name, s.Node)
			faults = append(faults, &fault{text: text, legion: l.Name, undecided: true})
		case m.CheckFailing && !was.CheckFailing && !m.Arbiter:
			add(true, "a legion-check of legion %s fails on %s", l.Name, s.Node)
		case l.Lord == "" && old.Lord != "", l.Lord == s.Node && !l.IsLord:
			add(false, "legion %s has no lord: %s", l.Name, l.Reason)
		}
	}
	return runs, faults
}

// notResponding returns the fault of a node whose status request has failed with err.
func (n changedNode) notResponding(err error) *fault {
	return &fault{text: fmt.Sprintf("node %s stopped responding: %v", n.before.Node, err), node: n.id, absent: n.id}
}

// inspectNode returns a fault if the node with the status s has not stayed up since the change, and otherwise nil.
func (n changedNode) inspectNode(s api.Status) *fault {
	lostReload := n.restarted == nil && s.Upgrade == nil
	switch {
	case s.Incarnation != n.before.Incarnation || lostReload:
		return &fault{text: "node " + s.Node + " has restarted; see its log", absent: n.id, final: true}
	case s.StopRequested:
		return &fault{text: "node " + s.Node + " is stopping", absent: n.id, final: true}
	}
	return nil
}

// inspectRestarted is the part of inspect for a restarted daemon. The node has forgotten its earlier runs, so only the new
// release can make it unhealthy.
func (n changedNode) inspectRestarted(s api.Status) (runs []string, faults []*fault) {
	d := n.restarted
	if f := refreshDaemon(d, s); f != nil {
		return nil, []*fault{f}
	}
	if !isServing(*d) {
		faults = append(faults, daemonFault(s, *d, isUnhealthy(*d)))
	}
	return []string{runID(s, *d)}, faults
}

// refreshDaemon updates d from the status of its node. It returns a fault if the daemon is not there.
func refreshDaemon(d *api.Daemon, s api.Status) *fault {
	current := find(s.Daemons, func(o api.Daemon) bool { return o.Name == d.Name && o.Epoch == d.Epoch })
	switch {
	case current.Name != "":
		*d = current
		return nil
	case d.Legion != "":
		text := fmt.Sprintf("%s is no longer lord of legion %s; see `cohort events`", s.Node, d.Legion)
		return &fault{text: text, legion: d.Legion, final: true, cause: ErrLordMoved}
	}
	return &fault{text: fmt.Sprintf("daemon %s is not running on %s", d.Name, s.Node)} // the node may be resuming from a reload
}

// runID identifies the current process of a daemon on the node of s.
func runID(s api.Status, d api.Daemon) string { return fmt.Sprint(s.Node, d.Name, d.PID, d.Restarts) }

// daemonFault returns the fault of a daemon that is not serving on the node of s.
func daemonFault(s api.Status, d api.Daemon, final bool) *fault {
	return &fault{text: describeDaemon(s.Node, d), legion: d.Legion, daemon: d.Name, final: final, startTimeout: allowedStart(s, d)}
}

// allowedStart returns fault.startTimeout for a daemon on the node of s.
func allowedStart(s api.Status, d api.Daemon) time.Duration {
	if d.StartTimeout == 0 {
		return 0
	}
	return s.LongestStop + d.StartTimeout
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
	if d.LastExit == "exit status 0" && d.FailedRuns == 0 && !isUnhealthy(d) {
		text += "\n" + settleAdvice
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
