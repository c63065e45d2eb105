package main

import (
	"context"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/api"
)

// upgradeTimeout limits the time from the old binary's last response until the new binary is ready.
const comesBack = 45 * time.Second

// upgradeResult is the output of "cohort upgrade" and "cohort reload".
type upgraded struct {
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

func (c *client) upgradeCommand() *cobra.Command {
	var binary string
	cmd := &cobra.Command{
		Use: "upgrade", Short: "Have a new program go on as the running node", Args: exactly(0),
		Long: `Puts a new program in the place of the one that runs the node: same process,
same start, same lordship. Daemons and their guardians do not notice,
connections wait instead of being refused, and the ini is read again. The
program is asked first whether it can go on from there, and whether the ini is
right; if not, nothing is changed.

Without --binary it is what is now at the path that the node was started from.
It returns when the node answers again, and ends with 1 when something did not
go on that the ini has not changed.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return c.upgrade(cmd, api.UpgradeRequest{Binary: binary})
		},
	}
	cmd.Flags().StringVar(&binary, "binary", "", "the new program's `file`")
	_ = cmd.MarkFlagFilename("binary") // fails for unknown flags only
	return cmd
}

func (c *client) reloadCommand() *cobra.Command {
	return &cobra.Command{
		Use: "reload", Short: "Have a node read its ini again; nothing stops by it", Args: exactly(0),
		Long: `Has a node read its ini again, as SIGHUP does. It is "cohort upgrade" with the
program that runs already: what the ini has not changed goes on, and connections
wait instead of being refused. If the ini has a mistake, nothing is changed.

It returns when the node answers again, and ends with 1 when something did not
go on that the ini has not changed.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return c.upgrade(cmd, api.UpgradeRequest{Reload: true})
		},
	}
}

// upgrade performs an upgrade or reload and prints the result. It fails if anything stopped unexpectedly.
func (c *client) upgrade(cmd *cobra.Command, r api.UpgradeRequest) error {
	u, err := c.exchange(cmd.Context(), r)
	if err != nil {
		return err
	}
	if err := c.show(cmd, u, func(w io.Writer) { printUpgraded(w, u) }); err != nil || len(u.Lost) == 0 {
		return err
	}
	return &api.Error{Kind: api.Failed, Text: "not everything went on: " + u.Lost[0]}
}

func (c *client) exchange(ctx context.Context, r api.UpgradeRequest) (upgraded, error) {
	node, err := c.dial()
	if err != nil {
		return upgraded{}, err
	}
	if r.Binary != "" {
		if r.Binary, err = filepath.Abs(r.Binary); err != nil { // the node has a different working directory
			return upgraded{}, err
		}
	}
	before, err := node.Status(ctx)
	if err != nil {
		return upgraded{}, err
	}
	u, err := node.Upgrade(ctx, r)
	if err != nil {
		return upgraded{}, err
	}
	after, err := waitUpgraded(ctx, node, before)
	if err != nil {
		return upgraded{}, err
	}
	return compare(u, before, after), nil
}

// waitUpgraded polls until the new binary responds and is ready. The timeout restarts with each response of the old
// binary, which keeps running while it drains requests for as long as the configuration allows.
func waitUpgraded(ctx context.Context, node *api.Client, before api.Status) (api.Status, error) {
	var after api.Status
	back, since := false, time.Now()
	for {
		attempt, cancel := context.WithTimeout(ctx, comesBack)
		s, err := node.Status(attempt)
		cancel()
		switch {
		case err != nil:
		case s.Boot != before.Boot || countOf(s) > countOf(before):
			after, back = s, true
		default:
			since = time.Now()
		}
		if back && (after.Boot != before.Boot || after.Upgrade.Ready) {
			return after, nil
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return after, ctx.Err()
		}
		if time.Since(since) > comesBack {
			if back { // whatever has not resumed by now is reported as lost
				return after, nil
			}
			return after, &api.Error{Kind: api.Failed, Text: fmt.Sprintf("node %s did not come back: %v", before.Node, err)}
		}
	}
}

func countOf(s api.Status) int {
	if s.Upgrade == nil {
		return 0
	}
	return s.Upgrade.Count
}

// diffUpgrade compares the status before and after an upgrade to determine which legions and daemons survived it.
func compare(u api.Upgrading, before, after api.Status) upgraded {
	out := upgraded{Node: after.Node, From: u.From, To: after.Version, PID: after.PID, Legions: []string{}, Changed: []string{}, Lost: []string{}}
	lost := func(text string, args ...any) { out.Lost = append(out.Lost, fmt.Sprintf(text, args...)) }
	changed := func(text string, args ...any) { out.Changed = append(out.Changed, fmt.Sprintf(text, args...)) }
	var anew []string // legions whose workload was changed or removed
	if after.Upgrade != nil {
		out.Gap = after.Upgrade.Gap
		anew = slices.Clone(after.Upgrade.Changed)
	}
	if after.Boot != before.Boot {
		lost("the new program could not take over, and is start %d of this node: its log says why", after.Boot)
	}
	if after.Boot == before.Boot && after.Version != u.To {
		lost("cohort %s could not be started, and %s goes on: the node's log says why", u.To, after.Version)
	}
	for _, l := range before.Legions {
		i := slices.IndexFunc(after.Legions, func(o api.Legion) bool { return o.Name == l.Name })
		switch {
		case !l.IsLord:
		case i < 0:
			changed("legion %s is not in the ini any more, and was given back", l.Name)
			anew = append(anew, l.Name)
		case slices.Contains(anew, l.Name):
			changed("legion %s: epoch %d ends, and the next one runs what the ini says now", l.Name, l.Epoch)
		case !after.Legions[i].IsLord || after.Legions[i].Epoch != l.Epoch:
			lost("legion %s: epoch %d has ended", l.Name, l.Epoch)
		default:
			out.Legions = append(out.Legions, l.Name)
		}
	}
	for _, d := range before.Daemons {
		switch {
		case d.PID == 0:
		case slices.ContainsFunc(after.Daemons, func(o api.Daemon) bool { return o.PID == d.PID && o.Name == d.Name }):
			out.Daemons++
		case after.Boot == before.Boot && (slices.Contains(anew, d.Legion) || d.Legion == "" && !configured(after, d)):
			changed("daemon %s, process %d, is stopped", d.Name, d.PID)
		default:
			lost("daemon %s, process %d, has ended", d.Name, d.PID)
		}
	}
	return out
}

// hasNodeDaemon reports whether s has a per-node daemon with the same name and command as d.
func configured(s api.Status, d api.Daemon) bool {
	return slices.ContainsFunc(s.Daemons, func(o api.Daemon) bool { return o.Legion == "" && o.Name == d.Name && o.Command == d.Command })
}

func printUpgraded(w io.Writer, u upgraded) {
	fmt.Fprintf(w, "node %s\tcohort %s -> %s in process %d, %s\n", u.Node, u.From, u.To, u.PID, u.Gap.Round(time.Millisecond))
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
