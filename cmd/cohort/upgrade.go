package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/rollout"
)

func (c *cli) upgradeCommand() *cobra.Command {
	var r api.UpgradeRequest
	cmd := &cobra.Command{
		Use: "upgrade", Short: "Replace a running node's binary in place", Args: exactArgs(0),
		Long: `Replaces the binary of a running node in place and reloads the configuration.
The node keeps its PID and lordships, and daemons keep running. New connections
wait instead of being refused, except on the stats and http-metrics addresses.
The new binary is first checked for compatibility and validates the
configuration. If either check fails, nothing is changed.

The node keeps serving while the requests in flight finish, for up to
reload-mercy. New connections then wait while later requests finish, for up to
10 s, or for reload-mercy if that is set. The remaining requests are aborted and
counted, and WebSockets are closed.

Behind a load balancer, --lame-duck avoids that wait. The node fails /readyz and
health: from then until the new process serves, and first serves normally for
the given time. Choose the time that the load balancer needs to remove it.

Without --binary, uses the file now at the path that the node was started from.
Returns when the node responds again. Exits with code 1 if an epoch ended or a
daemon stopped although its configuration did not change.

With --all, each node switches to the binary that it has installed, one at a
time, and with the checks and the wait for cron jobs of "cohort reload --all".
A node must run its new version for the time of --settle before the next one is
upgraded.`,
	}

	c.runUpgrade(cmd, &r)
	cmd.Flags().StringVar(&r.Binary, "binary", "", "path of the new binary `file`")
	_ = cmd.MarkFlagFilename("binary") // fails for unknown flags only
	return cmd
}

func (c *cli) reloadCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "reload", Short: "Reload a node's configuration", Args: exactArgs(0),
		Long: `Reloads a node's configuration, like SIGHUP. If the configuration has errors,
nothing is changed.

A change of only rules, limits, upstreams, mounts to an address, static files,
error pages, cron jobs, sni or acme interrupts nothing (method swap). The
exceptions are the first acme name, and sni and acme on a node with a client CA.

Any other reload is "cohort upgrade" with the running binary (method exec): new
connections wait, and requests that outlast reload-mercy are aborted. Behind a
load balancer, --lame-duck avoids that wait.

Returns when the node responds again. Exits with code 1 if an epoch ended or a
daemon stopped although its configuration did not change.

With --all, every node first checks its own configuration. If one fails, or a
voter is unreachable, no node is reloaded. Clients that are down are skipped and
named. The nodes are then reloaded one at a time: first those that are not
ready, then the lord of a changed legion, then this one. After each, the changed
daemons and applications must stay healthy for the time of --settle, and new
upstreams must accept a connection. Otherwise the command stops, says how to go
back, and exits with code 1. The next rollout checks those changes again.

Changing or removing a legion stops its cron jobs. With --all, the command first
waits for them for up to an hour, unless that legion is unhealthy.`,
	}

	c.runUpgrade(cmd, &api.UpgradeRequest{Reload: true})
	return cmd
}

// runUpgrade makes cmd send r to the local node, or to one node after another if --all is given.
func (c *cli) runUpgrade(cmd *cobra.Command, r *api.UpgradeRequest) {
	all := cmd.Flags().Bool("all", false, cmd.Name()+" every node of the cluster, one at a time")
	settle := cmd.Flags().Duration("settle", api.DefaultSettle, "`time` to stay healthy; 0 does not wait")
	noWait := cmd.Flags().Bool("no-wait", false, "with --all, do not wait for the cron jobs of changed legions")
	cmd.Flags().BoolVar(&r.Force, "force", false, "do not check moves between legions, new upstreams, or removed settings in use")
	cmd.Flags().DurationVar(&r.LameDuck, "lame-duck", 0, "`time` to serve while not ready, before an exec")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case r.LameDuck < 0 || r.LameDuck > api.MaxLameDuck:
			return usageError{fmt.Errorf("--lame-duck must be from 0 to %dh", api.MaxLameDuck/time.Hour)}
		case *settle < 0 || (!*all && cmd.Flags().Changed("settle")):
			return usageError{errors.New("--settle requires --all, and must not be negative")}
		case *noWait && !*all:
			return usageError{errors.New("--no-wait requires --all; a single node never waits for cron jobs")}
		case *all && cmd.Flags().Changed("binary"):
			return usageError{errors.New("--binary cannot be used with --all; install the new binary on each node")}
		case *all:
			return c.rollOut(cmd, rollout.Options{Upgrade: !r.Reload, Settle: *settle, Force: r.Force, NoWait: *noWait, LameDuck: r.LameDuck})
		}
		return c.upgrade(cmd, *r)
	}
}

// upgrade performs an upgrade or reload and prints the result. It fails if anything stopped unexpectedly.
func (c *cli) upgrade(cmd *cobra.Command, r api.UpgradeRequest) error {
	outcome, err := c.requestUpgrade(cmd.Context(), r)
	if err != nil {
		return err
	}
	if err := c.show(cmd, outcome, func(w io.Writer) { printUpgradeResult(w, outcome, r.Reload) }); err != nil || len(outcome.Lost) == 0 {
		return err
	}
	return &api.Error{Kind: api.Failed, Message: "some workloads were interrupted: " + outcome.Lost[0]}
}

func (c *cli) requestUpgrade(ctx context.Context, r api.UpgradeRequest) (rollout.Outcome, error) {
	node, err := c.dial()
	if err != nil {
		return rollout.Outcome{}, err
	}

	if r.Binary != "" {
		r.Binary, err = filepath.Abs(r.Binary)
		if err != nil { // the node has a different working directory
			return rollout.Outcome{}, err
		}
	}

	before, err := node.Status(ctx)
	if err != nil {
		return rollout.Outcome{}, err
	}

	u, err := node.Upgrade(ctx, r)
	if err != nil {
		return rollout.Outcome{}, err
	}

	after, err := rollout.WaitUpgraded(ctx, node.Status, before)
	if err != nil {
		return rollout.Outcome{}, err
	}
	return rollout.DiffUpgrade(u, before, after), nil
}

func printUpgradeResult(w io.Writer, outcome rollout.Outcome, reload bool) {
	what := "reloaded"
	if !reload {
		what = describeVersions(outcome)
	}

	fmt.Fprintf(w, "node %s\t%s in process %d, %s\n", outcome.Node, what, outcome.PID, outcome.Gap.Round(time.Millisecond))
	fmt.Fprintf(w, "method\t%s: %s\n", outcome.Method, outcome.Reason)
	for _, l := range outcome.Legions {
		fmt.Fprintf(w, "legion %s\tkept\n", l)
	}

	fmt.Fprintf(w, "daemons\t%d kept\n", outcome.Daemons)
	if outcome.AbortedRequests > 0 {
		fmt.Fprintf(w, "requests\t%d aborted\n", outcome.AbortedRequests)
	}
	if outcome.RequestsWaited {
		fmt.Fprintf(w, "pause\t%s\n", describePause(outcome))
	}

	for _, l := range outcome.Changed {
		fmt.Fprintf(w, "changed\t%s\n", l)
	}

	for _, l := range outcome.Lost {
		fmt.Fprintf(w, "lost\t%s\n", l)
	}

	for _, text := range outcome.Notices {
		fmt.Fprintf(w, "notice\t%s\n", text)
	}
}

func describePause(outcome rollout.Outcome) string {
	gap := outcome.Gap.Round(time.Millisecond)
	if outcome.LameDuck > 0 {
		return fmt.Sprintf("requests that arrived although the node had not been ready for %s waited for up to %s", outcome.LameDuck, gap)
	}
	return fmt.Sprintf("new requests waited for up to %s; behind a load balancer, --lame-duck avoids that", gap)
}

func describeVersions(outcome rollout.Outcome) string {
	if outcome.From == outcome.To {
		return "cohort " + outcome.To + " (same version)"
	}
	return "cohort " + outcome.From + " -> " + outcome.To
}
