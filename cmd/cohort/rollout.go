package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/api"
)

// rollout applies a change to one node at a time, and stops at the first node that it harms.
type rollout struct {
	client memberClient
	// start makes a node apply the change in place, or only check it. Nothing else depends on the kind of change.
	start  func(ctx context.Context, node string, checkOnly bool) (api.UpgradeAccepted, error)
	report func(n nodeReload, nameWidth int) // called once for each node, as soon as its result is final
	gate   settleGate
	// upgrade is set if the change is a new binary. It affects only the wording.
	upgrade bool
}

// done returns the state of a node that has applied the change.
func (r *rollout) done() string {
	if r.upgrade {
		return stateUpgraded
	}
	return stateReloaded
}

// run checks the change on every node, and then applies it. The result is in the order of the rollout.
func (r *rollout) run(ctx context.Context) ([]nodeReload, error) {
	local, err := r.client.Status(ctx)
	if err != nil {
		return nil, err
	}
	var nodes []nodeReload
	width := 0
	for _, m := range local.Members {
		at := len(nodes)
		if m.Self { // if a change cuts a node off, it is then the one that the operator can still reach
			at = 0
		}
		nodes = slices.Insert(nodes, at, nodeReload{Node: m.Name, ID: m.ID, State: stateSkipped})
		width = max(width, len(m.Name))
	}
	failure := r.check(ctx, nodes)
	for i := range nodes {
		if n := &nodes[i]; failure == nil {
			r.moveNextToFront(ctx, nodes[i:])
			n.State = r.done()
			if err = r.apply(ctx, n); err == nil {
				err = r.gate.wait(ctx, r.client)
			}
			if err == nil && i < len(nodes)-1 {
				err = waitForRenewals(ctx, r.client, nodes)
			}
			if err != nil {
				n.State = stateFailed
				n.Error = err.Error()
				failure = fmt.Errorf("stopped at node %s, after %d of %d nodes were %s successfully\n%s",
					n.Node, i, len(nodes), r.done(), r.retreat(ctx, err, nodes[i+1:]))
			}
		}
		r.report(nodes[i], width)
	}
	return nodes, failure
}

// check has every node validate the change, and records what it would change there.
func (r *rollout) check(ctx context.Context, nodes []nodeReload) error {
	var rejected []string
	for i := range nodes {
		n := &nodes[i]
		accepted, err := r.start(ctx, n.ID, true)
		if err != nil {
			n.State = stateFailed
			n.Error = err.Error()
			rejected = append(rejected, n.Node)
		}
		n.changes = accepted.Changes
		n.version = accepted.To
		r.gate.watch(n.changes)
	}
	if len(rejected) > 0 {
		return fmt.Errorf("no node was %s, because the check failed on %s", r.done(), strings.Join(rejected, ", "))
	}
	for _, n := range nodes {
		s, _ := r.client.MemberStatus(ctx, n.ID) // apply reports a node that does not respond
		if legion, node := failedBefore(s, n.changes, nodes); legion != "" && r.gate.settle > 0 {
			return fmt.Errorf("no node was %s, because %s has failed as lord of legion %s with its current files\n"+
				"restore the previous files on every node; if you have fixed the cause, run `cohort legion clear %[3]s` first", r.done(),
				node, legion)
		}
	}
	return nil
}

// failedBefore detects the repetition of a failed rollout, which would break one more node each time. It returns a changed
// legion that runs well on the node of s, and a member that already has its change and has failed as lord.
func failedBefore(s api.Status, changes api.Changes, nodes []nodeReload) (legion, node string) {
	for _, l := range s.Legions {
		if !l.IsLord || l.Unhealthy != "" || !slices.Contains(changes.Legions, l.Name) {
			continue
		}
		for _, n := range nodes {
			if hasFailed(legionMember(l, n.Node)) && !slices.Contains(n.changes.Legions, l.Name) {
				return l.Name, n.Node
			}
		}
	}
	return "", ""
}

func hasFailed(m api.LegionMember) bool { return m.HeldDown || m.WasHeldDown || m.SuspendedFor > 0 }

// moveNextToFront selects the next of the remaining nodes. It is called before each one, because a reload can move a lord.
func (r *rollout) moveNextToFront(ctx context.Context, remaining []nodeReload) {
	ranks := map[string]int{}
	for _, n := range remaining {
		s, _ := r.client.MemberStatus(ctx, n.ID) // apply reports a node that does not respond
		ranks[n.ID] = rolloutRank(s, n.changes)
	}
	slices.SortStableFunc(remaining, func(a, b nodeReload) int { return ranks[a.ID] - ranks[b.ID] })
}

// rolloutRank orders the nodes. A node that does not work is first: the change may repair it, and cannot harm it. The lord
// of a changed legion is next, because only a lord tests the change, and the other members can then still take over.
func rolloutRank(s api.Status, changes api.Changes) (rank int) {
	const working, notLord = 2, 1
	self, _ := s.Health.Node(s.ID)
	broken := self.State == api.NodeFaulty || slices.ContainsFunc(s.Daemons, isUnhealthy)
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

// apply starts the change on one node, waits until that node is ready, and sets n.Reload if it came back.
func (r *rollout) apply(ctx context.Context, n *nodeReload) error {
	before, err := waitForStatus(ctx, r.client, n.ID, reconnectTimeout, func(api.Status) bool { return true })
	if err != nil {
		return err
	}
	accepted, err := r.start(ctx, n.ID, false)
	if e, ok := errors.AsType[*api.Error](err); ok && (e.Kind == api.NoQuorum || e.Kind == api.Unreachable) {
		// The node closes its connections to reload, so its reply may be lost.
		if _, again := waitForStatus(ctx, r.client, n.ID, reconnectTimeout, func(s api.Status) bool {
			return upgradeCount(s) > upgradeCount(before)
		}); again == nil {
			accepted = api.UpgradeAccepted{From: before.Version, To: n.version}
			err = nil
		}
	}
	if err != nil {
		return err
	}
	after, err := waitUpgraded(ctx, func(ctx context.Context) (api.Status, error) { return r.client.MemberStatus(ctx, n.ID) }, before)
	if err != nil {
		return err
	}
	n.Reload = new(diffUpgrade(accepted, before, after))
	n.version = after.Version
	r.gate.nodes = append(r.gate.nodes, changedNode{n.ID, before, n.changes})
	switch {
	case len(n.Reload.Lost) > 0:
		return errors.New("some workloads were interrupted")
	case hasLeaders(before) && !hasLeaders(after):
		return errors.New("the node has had no Raft leader since the change; see its log")
	case hasLeaders(before) && !after.Upgrade.Ready:
		return errors.New("the node did not become ready; see its log")
	}
	return nil
}

// retreat moves the legion that has failed, if any, to one of the nodes with the old configuration. It returns the result
// and the steps that undo the rollout.
func (r *rollout) retreat(ctx context.Context, failure error, old []nodeReload) string {
	const goBack = "to go back, restore the previous files on every node and run `cohort reload --all`"
	f, _ := errors.AsType[*fault](failure)
	switch {
	case r.upgrade && (f == nil || f.legion == ""): // downgrades are not supported
		return "the skipped nodes run their previous version; fix the cause, and run `cohort upgrade --all` again"
	case f == nil || f.legion == "":
		return goBack
	}
	isOld := func(name string) bool {
		return slices.ContainsFunc(old, func(n nodeReload) bool { return n.Node == name })
	}
	var l api.LegionHealth
	if len(old) > 0 { // a crash loop moves the legion by itself, but other faults do not
		_, _ = waitForStatus(ctx, r.client, old[0].ID, failoverTimeout, func(s api.Status) bool {
			l = find(s.Health.Legions, func(l api.LegionHealth) bool { return l.Name == f.legion })
			return isOld(l.Lord)
		})
	}
	err := errors.New("none is a candidate")
	if to := find(l.Candidates, isOld); isOld(l.Lord) {
		err = nil
	} else if to != "" {
		l.Lord = to
		err = r.client.StepDown(ctx, f.legion, to)
	}
	result := fmt.Sprintf("legion %s runs on %s, which has the old configuration", f.legion, l.Lord)
	if err != nil {
		result = fmt.Sprintf("legion %s could not be moved to a node with the old configuration: %v", f.legion, err)
	}
	return fmt.Sprintf("%s\n%s, then `cohort legion clear %s`", result, goBack, f.legion)
}

// waitForRenewals waits until every lord has renewed its lease. Each reload may delay renewals briefly, and the delays
// of consecutive reloads must not add up. It fails if a node cannot be reached, since the next reload could then cost
// the quorum.
func waitForRenewals(ctx context.Context, client memberClient, nodes []nodeReload) error {
	for _, n := range nodes {
		validFor := map[string]time.Duration{} // at the previous poll, by legion; it rises only with a renewal
		renewed := map[string]bool{}
		_, err := waitForStatus(ctx, client, n.ID, renewalTimeout, func(s api.Status) bool {
			all := true
			for _, l := range s.Legions {
				before, polled := validFor[l.Name]
				validFor[l.Name] = l.ValidFor
				renewed[l.Name] = renewed[l.Name] || (polled && l.ValidFor > before)
				all = all && (renewed[l.Name] || !l.IsLord)
			}
			return all
		})
		if err != nil {
			return fmt.Errorf("wait for node %s to respond and renew its leases: %w", n.Node, err)
		}
	}
	return nil
}

// waitForStatus polls a node until its status satisfies ok.
func waitForStatus(ctx context.Context, client memberClient, id string, timeout time.Duration, ok func(api.Status) bool) (api.Status, error) {
	for start := time.Now(); ; {
		s, err := client.MemberStatus(ctx, id)
		switch {
		case err == nil && ok(s):
			return s, nil
		case time.Since(start) <= timeout:
		case err == nil:
			return s, fmt.Errorf("timed out after %v", timeout)
		default:
			return s, err
		}
		select {
		case <-time.After(reloadPollInterval):
		case <-ctx.Done():
			return s, ctx.Err()
		}
	}
}
