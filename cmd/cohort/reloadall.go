package main

import (
	"context"
	"crypto/rand"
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
	renewalTimeout = 30 * time.Second
	// failoverTimeout is how long a failed rollout waits for a legion to fail over before it requests a step-down.
	failoverTimeout    = 10 * time.Second
	reloadPollInterval = 50 * time.Millisecond
)

// The states of a node in the output of "cohort reload --all" and "cohort upgrade --all".
const (
	stateSkipped  = "skipped"
	stateReloaded = "reloaded"
	stateUpgraded = "upgraded"
	stateFailed   = "failed"
)

// nodeReload is one element of the output of "cohort reload --all" and "cohort upgrade --all".
type nodeReload struct {
	Node   string         `json:"node"`
	ID     string         `json:"id"`
	State  string         `json:"state"`
	Error  string         `json:"error,omitempty"`
	Reload *upgradeResult `json:"reload,omitempty"` // nil unless the node came back from a reload

	// According to its check.
	changes api.Changes
	version string
}

// memberClient reaches all nodes of a cluster through one of them. It is implemented by *api.Client.
type memberClient interface {
	Status(ctx context.Context) (api.Status, error)
	MemberStatus(ctx context.Context, node string) (api.Status, error)
	StepDown(ctx context.Context, legion, to string) error
}

// rollOut reloads or upgrades all nodes.
func (c *cli) rollOut(cmd *cobra.Command, upgrade bool, settle time.Duration) error {
	client, err := c.dial()
	if err != nil {
		return err
	}
	r := rollout{client: client, start: client.ReloadMember, gate: settleGate{settle: settle}}
	if upgrade {
		r.start = client.UpgradeMember
		r.upgrade = true
	}
	r.report = func(n nodeReload, nameWidth int) {
		if !c.json {
			printNodeReload(cmd.OutOrStdout(), n, nameWidth)
		}
	}
	id := rand.Text()
	announce := func(ctx context.Context) (api.Rollout, error) {
		return client.AnnounceRollout(ctx, api.RolloutRequest{ID: id})
	}
	defer client.AnnounceRollout(context.WithoutCancel(cmd.Context()), api.RolloutRequest{ID: id, Done: true}) //nolint:errcheck // it also expires
	if first, _ := announce(cmd.Context()); first.Busy {                                                       // the rollout reports an unreachable node
		return api.Errorf(api.Conflict,
			"another reload --all or upgrade --all is in progress, or was killed less than %v ago; run only one, on one node",
			3*api.RolloutInterval)
	}
	stop := announceRollout(cmd.Context(), announce)
	nodes, err := r.run(cmd.Context())
	stop()
	notices := []api.Notice{}
	if err == nil {
		notices = append(notices, remainingDifferences(cmd.Context(), client, id, nodes)...)
		notices = append(notices, versionDifferences(nodes)...)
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
func remainingDifferences(ctx context.Context, client *api.Client, id string, nodes []nodeReload) []api.Notice {
	for _, n := range nodes { // the comparison skips a node that has not reconnected yet
		_, _ = waitForStatus(ctx, client, n.ID, reconnectTimeout, func(api.Status) bool { return true })
	}
	r, _ := client.AnnounceRollout(ctx, api.RolloutRequest{ID: id}) // the rollout has succeeded, and cohort status shows the notices too
	return r.Notices
}

// versionDifferences returns a notice if the nodes run different versions after a rollout.
func versionDifferences(nodes []nodeReload) []api.Notice {
	var versions []string
	for _, n := range nodes {
		versions = append(versions, n.version+" on "+n.Node)
	}
	if !slices.ContainsFunc(nodes, func(n nodeReload) bool { return n.version != nodes[0].version }) {
		return nil
	}
	return []api.Notice{{
		Kind: "versions-differ",
		Message: "the nodes run different versions: " + strings.Join(versions, ", ") +
			"; install the same one on each, and run `cohort upgrade --all`",
	}}
}

func printNodeReload(w io.Writer, n nodeReload, nameWidth int) {
	summary := n.State
	details := []string(nil)
	if u := n.Reload; u != nil {
		if n.State == stateUpgraded {
			summary += ": " + describeVersions(*u)
		}
		if n.State != stateFailed {
			summary += fmt.Sprintf(" in %s; daemons kept: %d", u.Gap.Round(time.Millisecond), u.Daemons)
			if len(u.Legions) > 0 {
				summary += "; still lord of " + strings.Join(u.Legions, ", ")
			}
		}
		if n.State == stateFailed && u.From != u.To {
			details = append(details, "changed: "+describeVersions(*u))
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
		summary = summary + ": " + lines[0]
		details = append(lines[1:], details...)
	}
	fmt.Fprintf(w, "%-*s  %s\n", nameWidth, n.Node, summary)
	for _, d := range details {
		fmt.Fprintf(w, "%*s  %s\n", nameWidth, "", d)
	}
}
