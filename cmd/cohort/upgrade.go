package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/api"
)

// upgradeTimeout limits the time from the old binary's last response until the new binary is ready.
const upgradeTimeout = 45 * time.Second

// upgradeResult is the output of "cohort upgrade" and "cohort reload".
type upgradeResult struct {
	Node    string        `json:"node"`
	From    string        `json:"from"` // From and To are the old and the new version
	To      string        `json:"to"`
	PID     int           `json:"pid"`
	Gap     time.Duration `json:"gap_ns"`       // from the start of the old binary's shutdown until the new one was ready
	Legions []string      `json:"kept_legions"` // legions that this node still leads, in the same epoch
	Daemons int           `json:"kept_daemons"` // daemons that kept running
	Changed []string      `json:"changed"`      // what stopped because the configuration changed
	Lost    []string      `json:"lost"`         // what stopped unexpectedly, and why
}

func (c *cli) upgradeCommand() *cobra.Command {
	var r api.UpgradeRequest
	cmd := &cobra.Command{
		Use: "upgrade", Short: "Replace a running node's binary without downtime", Args: exactArgs(0),
		Long: `Replaces the binary of a running node in place and reloads the configuration.
The node keeps its PID and leadership, daemons keep running, and new connections
wait instead of being refused. The new binary is first checked for compatibility
and validates the configuration. If either check fails, nothing is changed.

Without --binary, uses the file now at the path that the node was started from.
Returns when the node responds again. Exits with code 1 if an epoch ended or a
daemon stopped although its configuration did not change.

With --all, each node switches to the binary that it has installed, one at a
time, and with the checks of "cohort reload --all". A node must run its new
version for the time of --settle before the next one is upgraded.`,
	}
	c.runUpgrade(cmd, &r)
	cmd.Flags().StringVar(&r.Binary, "binary", "", "path of the new binary `file`")
	_ = cmd.MarkFlagFilename("binary") // fails for unknown flags only
	return cmd
}

func (c *cli) reloadCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "reload", Short: "Reload a node's configuration without downtime", Args: exactArgs(0),
		Long: `Reloads a node's configuration, like SIGHUP. This is "cohort upgrade" with the
running binary: whatever is unchanged keeps running, and new connections wait
instead of being refused. If the configuration has errors, nothing is changed.

Returns when the node responds again. Exits with code 1 if an epoch ended or a
daemon stopped although its configuration did not change.

With --all, every node first checks its own configuration. If one fails or is
unreachable, no node is reloaded. The nodes are then reloaded one at a time:
first those that are not ready, then the lord of a changed legion, then this
one. After each, the changed daemons and applications must stay healthy for the
time of --settle. Otherwise the command stops, says how to go back, and exits
with code 1.`,
	}
	c.runUpgrade(cmd, &api.UpgradeRequest{Reload: true})
	return cmd
}

// runUpgrade makes cmd send r to the local node, or to one node after another if --all is given.
func (c *cli) runUpgrade(cmd *cobra.Command, r *api.UpgradeRequest) {
	all := cmd.Flags().Bool("all", false, cmd.Name()+" every node of the cluster, one at a time")
	settle := cmd.Flags().Duration("settle", 10*time.Second, "`time` to stay healthy; 0 does not wait")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case *settle < 0 || (!*all && cmd.Flags().Changed("settle")):
			return usageError{errors.New("--settle requires --all, and must not be negative")}
		case *all && cmd.Flags().Changed("binary"):
			return usageError{errors.New("--binary cannot be used with --all; install the new binary on each node")}
		case *all:
			return c.rollOut(cmd, !r.Reload, *settle)
		}
		return c.upgrade(cmd, *r)
	}
}

// upgrade performs an upgrade or reload and prints the result. It fails if anything stopped unexpectedly.
func (c *cli) upgrade(cmd *cobra.Command, r api.UpgradeRequest) error {
	u, err := c.requestUpgrade(cmd.Context(), r)
	if err != nil {
		return err
	}
	if err := c.show(cmd, u, func(w io.Writer) { printUpgradeResult(w, u, r.Reload) }); err != nil || len(u.Lost) == 0 {
		return err
	}
	return &api.Error{Kind: api.Failed, Message: "some workloads were interrupted: " + u.Lost[0]}
}

func (c *cli) requestUpgrade(ctx context.Context, r api.UpgradeRequest) (upgradeResult, error) {
	node, err := c.dial()
	if err != nil {
		return upgradeResult{}, err
	}
	if r.Binary != "" {
		r.Binary, err = filepath.Abs(r.Binary)
		if err != nil { // the node has a different working directory
			return upgradeResult{}, err
		}
	}
	before, err := node.Status(ctx)
	if err != nil {
		return upgradeResult{}, err
	}
	u, err := node.Upgrade(ctx, r)
	if err != nil {
		return upgradeResult{}, err
	}
	after, err := waitUpgraded(ctx, node.Status, before)
	if err != nil {
		return upgradeResult{}, err
	}
	return diffUpgrade(u, before, after), nil
}

// waitUpgraded polls until the new binary responds and is ready. The timeout restarts with each response of the old
// binary, which keeps running while it drains requests for as long as the configuration allows. A node that had no Raft
// leader before is not expected to have one afterwards.
func waitUpgraded(ctx context.Context, status func(context.Context) (api.Status, error), before api.Status) (api.Status, error) {
	var after api.Status
	back := false
	since := time.Now()
	for {
		attempt, cancel := context.WithTimeout(ctx, upgradeTimeout)
		s, err := status(attempt)
		cancel()
		switch {
		case err != nil:
		case s.Incarnation != before.Incarnation || upgradeCount(s) > upgradeCount(before):
			after = s
			back = true
		default:
			since = time.Now()
		}
		if back && (after.Incarnation != before.Incarnation || after.Upgrade.Ready || (!hasLeaders(before) && after.Upgrade.Gap > 0)) {
			return after, nil
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return after, ctx.Err()
		}
		timeout := upgradeTimeout
		if back { // it is not ready until the daemons of the old configuration have stopped
			timeout += before.LongestStop
		}
		if time.Since(since) > timeout {
			if back { // whatever has not resumed by now is reported as lost
				return after, nil
			}
			return after, &api.Error{
				Kind:    api.Failed,
				Message: fmt.Sprintf("node %s did not respond after the upgrade or reload: %v", before.Node, err),
			}
		}
	}
}

// hasLeaders reports whether every Raft group has a leader.
func hasLeaders(s api.Status) bool {
	return !slices.ContainsFunc(s.RaftGroups, func(g api.RaftGroup) bool { return g.Leader == "" })
}

func upgradeCount(s api.Status) int {
	if s.Upgrade == nil {
		return 0
	}
	return s.Upgrade.Count
}

// diffUpgrade compares the status before and after an upgrade to determine which legions and daemons survived it.
func diffUpgrade(u api.UpgradeAccepted, before, after api.Status) upgradeResult {
	out := upgradeResult{
		Node:    after.Node,
		From:    u.From,
		To:      after.Version,
		PID:     after.PID,
		Legions: []string{},
		Changed: []string{},
		Lost:    []string{},
	}
	lost := func(text string, args ...any) { out.Lost = append(out.Lost, fmt.Sprintf(text, args...)) }
	changed := func(text string, args ...any) { out.Changed = append(out.Changed, fmt.Sprintf(text, args...)) }
	var reconfigured []string // legions whose workload was changed or removed
	var changedDaemons []string
	if after.Upgrade != nil {
		out.Gap = after.Upgrade.Gap
		reconfigured = slices.Clone(after.Upgrade.Changed)
		changedDaemons = after.Upgrade.ChangedDaemons
	}
	if after.Incarnation != before.Incarnation {
		lost("the new binary could not resume and restarted the node (start %d); see the node's log", after.Incarnation)
	}
	if after.Incarnation == before.Incarnation && after.Version != u.To {
		lost("cohort %s could not be started, so %s is still running; see the node's log", u.To, after.Version)
	}
	for _, l := range before.Legions {
		i := slices.IndexFunc(after.Legions, func(o api.Legion) bool { return o.Name == l.Name })
		switch {
		case !l.IsLord:
		case i < 0:
			changed("legion %s was removed from the configuration, and its lease was released", l.Name)
			reconfigured = append(reconfigured, l.Name)
		case slices.Contains(reconfigured, l.Name):
			changed("legion %s: epoch %d ends; the next epoch uses the new configuration", l.Name, l.Epoch)
		case after.Legions[i].IsLord && after.Legions[i].Epoch == l.Epoch:
			out.Legions = append(out.Legions, l.Name)
		case l.Unhealthy != "":
			changed("legion %s: epoch %d, which was unhealthy, has ended", l.Name, l.Epoch)
			reconfigured = append(reconfigured, l.Name)
		default:
			lost("legion %s: epoch %d has ended", l.Name, l.Epoch)
		}
	}
	for _, d := range before.Daemons {
		switch {
		case d.PID == 0:
		case slices.ContainsFunc(after.Daemons, func(o api.Daemon) bool { return o.PID == d.PID && o.Name == d.Name }):
			out.Daemons++
		case after.Incarnation == before.Incarnation &&
			(slices.Contains(reconfigured, d.Legion) || (d.Legion == "" && slices.Contains(changedDaemons, d.Name))):
			changed("daemon %s, process %d, was stopped", d.Name, d.PID)
		case isUnhealthy(d): // it exits with or without a reload
		default:
			lost("daemon %s, process %d, exited", d.Name, d.PID)
		}
	}
	return out
}

func printUpgradeResult(w io.Writer, u upgradeResult, reload bool) {
	what := "reloaded"
	if !reload {
		what = describeVersions(u)
	}
	fmt.Fprintf(w, "node %s\t%s in process %d, %s\n", u.Node, what, u.PID, u.Gap.Round(time.Millisecond))
	for _, l := range u.Legions {
		fmt.Fprintf(w, "legion %s\tkept\n", l)
	}
	fmt.Fprintf(w, "daemons\t%d kept\n", u.Daemons)
	for _, l := range u.Changed {
		fmt.Fprintf(w, "changed\t%s\n", l)
	}
	for _, l := range u.Lost {
		fmt.Fprintf(w, "lost\t%s\n", l)
	}
}

func describeVersions(u upgradeResult) string {
	if u.From == u.To {
		return "cohort " + u.To + " (same version)"
	}
	return "cohort " + u.From + " -> " + u.To
}
