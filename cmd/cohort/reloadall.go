package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/api"
)

const (
	// reconnectTimeout is how long "cohort reload --all" retries a node that may still be reconnecting after a reload.
	reconnectTimeout = 10 * time.Second
	// renewalTimeout limits the wait for the lords to renew their leases between two reloads.
	renewalTimeout     = 30 * time.Second
	reloadPollInterval = 50 * time.Millisecond
)

// The states of a node in the output of "cohort reload --all".
const (
	stateSkipped  = "skipped"
	stateReloaded = "reloaded"
	stateFailed   = "failed"
)

// nodeReload is one element of the output of "cohort reload --all".
type nodeReload struct {
	Node   string         `json:"node"`
	ID     string         `json:"id"`
	State  string         `json:"state"`
	Error  string         `json:"error,omitempty"`
	Reload *upgradeResult `json:"reload,omitempty"` // nil unless the node came back from a reload
}

// memberClient reaches all nodes of a cluster through one of them. It is implemented by *api.Client.
type memberClient interface {
	Status(ctx context.Context) (api.Status, error)
	MemberStatus(ctx context.Context, node string) (api.Status, error)
	ReloadMember(ctx context.Context, node string, checkOnly bool) (api.UpgradeAccepted, error)
}

func (c *cli) reloadAll(cmd *cobra.Command) error {
	client, err := c.dial()
	if err != nil {
		return err
	}
	stop := announceRollout(cmd.Context(), client.AnnounceRollout)
	nodes, err := reloadCluster(cmd.Context(), client, func(n nodeReload, nameWidth int) {
		if !c.json {
			printNodeReload(cmd.OutOrStdout(), n, nameWidth)
		}
	})
	stop()
	notices := []api.Notice{}
	if err == nil {
		notices = append(notices, remainingDifferences(cmd.Context(), client, nodes)...)
	}
	if nodes != nil {
		err = errors.Join(err, c.show(cmd, map[string]any{"nodes": nodes, "notices": notices}, func(w io.Writer) { printNotices(w, notices) }))
	}
	return err
}

// announceRollout calls announce periodically until stop is called.
func announceRollout(ctx context.Context, announce func(context.Context) (api.Rollout, error)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			select {
			case <-time.After(api.RolloutInterval):
				_, _ = announce(ctx) // the local node may be reloading, and one announcement may be missed
			case <-ctx.Done():
				return
			}
		}
	})
	return func() { cancel(); wg.Wait() }
}

// remainingDifferences returns the notices about the options that differ after a rollout.
func remainingDifferences(ctx context.Context, client *api.Client, nodes []nodeReload) []api.Notice {
	for _, n := range nodes { // the comparison skips a node that has not reconnected yet
		_, _ = waitForStatus(ctx, client, n.ID, reconnectTimeout, func(api.Status) bool { return true })
	}
	r, _ := client.AnnounceRollout(ctx) // the rollout has succeeded, and cohort status shows the notices too
	return r.Notices
}

// reloadCluster checks the configuration of every node, and then reloads one node at a time until one fails. It calls
// report once for each node, as soon as the result is final.
//
// The local node is first. If a change cuts a node off, it is then the one that the operator can still reach.
func reloadCluster(ctx context.Context, client memberClient, report func(n nodeReload, nameWidth int)) ([]nodeReload, error) {
	local, err := client.Status(ctx)
	if err != nil {
		return nil, err
	}
	var nodes []nodeReload
	width := 0
	for _, m := range local.Members {
		at := len(nodes)
		if m.Self {
			at = 0
		}
		nodes, width = slices.Insert(nodes, at, nodeReload{Node: m.Name, ID: m.ID, State: stateSkipped}), max(width, len(m.Name))
	}
	var failure error
	var rejected []string
	for i := range nodes {
		if _, err := client.ReloadMember(ctx, nodes[i].ID, true); err != nil {
			nodes[i].State, nodes[i].Error = stateFailed, err.Error()
			rejected = append(rejected, nodes[i].Node)
		}
	}
	if len(rejected) > 0 {
		failure = fmt.Errorf("no node was reloaded, because the check failed on %s", strings.Join(rejected, ", "))
	}
	for i := range nodes {
		if n := &nodes[i]; failure == nil {
			n.State = stateReloaded
			if n.Reload, err = reloadMember(ctx, client, n.ID); err == nil && i < len(nodes)-1 {
				err = waitForRenewals(ctx, client, nodes)
			}
			if err != nil {
				n.State, n.Error = stateFailed, err.Error()
				failure = fmt.Errorf("stopped at node %s, after %d of %d nodes were reloaded successfully", n.Node, i, len(nodes))
			}
		}
		report(nodes[i], width)
	}
	return nodes, failure
}

// reloadMember reloads one node and waits until it is ready. It may return both a result and an error.
func reloadMember(ctx context.Context, client memberClient, id string) (*upgradeResult, error) {
	before, err := waitForStatus(ctx, client, id, reconnectTimeout, func(api.Status) bool { return true })
	if err != nil {
		return nil, err
	}
	accepted, err := client.ReloadMember(ctx, id, false)
	if e, ok := errors.AsType[*api.Error](err); ok && (e.Kind == api.NoQuorum || e.Kind == api.Unreachable) {
		// The node closes its connections to reload, so its reply may be lost.
		if _, again := waitForStatus(ctx, client, id, reconnectTimeout, func(s api.Status) bool { return upgradeCount(s) > upgradeCount(before) }); again == nil {
			accepted, err = api.UpgradeAccepted{From: before.Version, To: before.Version}, nil
		}
	}
	if err != nil {
		return nil, err
	}
	after, err := waitUpgraded(ctx, func(ctx context.Context) (api.Status, error) { return client.MemberStatus(ctx, id) }, before)
	if err != nil {
		return nil, err
	}
	u := diffUpgrade(accepted, before, after)
	switch {
	case len(u.Lost) > 0:
		return &u, errors.New("some workloads were interrupted")
	case hasLeaders(before) && !hasLeaders(after):
		return &u, errors.New("the node has had no Raft leader since the reload; see its log")
	case hasLeaders(before) && !after.Upgrade.Ready:
		return &u, errors.New("the node did not become ready; see its log")
	}
	return &u, nil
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
				renewed[l.Name] = renewed[l.Name] || polled && l.ValidFor > before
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

func printNodeReload(w io.Writer, n nodeReload, nameWidth int) {
	summary, details := n.State, []string(nil)
	if u := n.Reload; u != nil {
		if n.State == stateReloaded {
			summary += fmt.Sprintf(" in %s; daemons kept: %d", u.Gap.Round(time.Millisecond), u.Daemons)
			if len(u.Legions) > 0 {
				summary += "; still lord of " + strings.Join(u.Legions, ", ")
			}
		}
		for _, l := range u.Changed {
			details = append(details, "changed: "+l)
		}
		for _, l := range u.Lost {
			details = append(details, "lost: "+l)
		}
	}
	if n.Error != "" {
		lines := strings.Split(n.Error, "\n")
		summary, details = summary+": "+lines[0], append(lines[1:], details...)
	}
	fmt.Fprintf(w, "%-*s  %s\n", nameWidth, n.Node, summary)
	for _, d := range details {
		fmt.Fprintf(w, "%*s  %s\n", nameWidth, "", d)
	}
}
