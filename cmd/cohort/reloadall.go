package main

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/internal/rollout"
)

// rollOut reloads or upgrades all nodes.
func (c *cli) rollOut(cmd *cobra.Command, opts rollout.Options) error {
	client, err := c.dial()
	if err != nil {
		return err
	}

	opts.Report = func(n rollout.NodeResult, nameWidth int) {
		if !c.json {
			printNodeReload(cmd.OutOrStdout(), n, nameWidth)
		}
	}
	opts.Progress = func(text string) { fmt.Fprintln(cmd.ErrOrStderr(), text) }

	nodes, notices, err := rollout.Run(cmd.Context(), client, opts)
	if nodes != nil {
		err = errors.Join(err, c.show(cmd, map[string]any{"nodes": nodes, "notices": notices}, func(w io.Writer) { printNotices(w, notices) }))
	}
	return err
}

func printNodeReload(w io.Writer, n rollout.NodeResult, nameWidth int) {
	summary := n.State
	details := []string(nil)
	if outcome := n.Reload; outcome != nil {
		if n.State == rollout.StateUpgraded {
			summary += ": " + describeVersions(*outcome)
		}

		if n.State != rollout.StateFailed {
			summary += fmt.Sprintf(" in %s; daemons kept: %d", outcome.Gap.Round(time.Millisecond), outcome.Daemons)
			if len(outcome.Legions) > 0 {
				summary += "; still lord of " + strings.Join(outcome.Legions, ", ")
			}
		}

		if n.State == rollout.StateFailed && outcome.From != outcome.To {
			details = append(details, "changed: "+describeVersions(*outcome))
		}
		if outcome.Method != "" && n.State != rollout.StateUpgraded {
			details = append(details, fmt.Sprintf("method: %s (%s)", outcome.Method, outcome.Reason))
		}
		if outcome.AbortedRequests > 0 {
			details = append(details, fmt.Sprintf("requests: %d aborted", outcome.AbortedRequests))
		}
		if outcome.RequestsWaited {
			details = append(details, "pause: "+describePause(*outcome))
		}

		for _, l := range outcome.Changed {
			details = append(details, "changed: "+l)
		}

		for _, l := range outcome.Lost {
			details = append(details, "lost: "+l)
		}

		for _, text := range outcome.Notices {
			details = append(details, "notice: "+text)
		}
	}

	if n.Down && n.State == rollout.StateSkipped {
		summary += ": the client is down or stopping"
	}

	if n.Error != "" {
		lines := strings.Split(n.Error, "\n")
		summary += ": " + lines[0]
		details = append(lines[1:], details...)
	}

	fmt.Fprintf(w, "%-*s  %s\n", nameWidth, n.Node, summary)
	for _, d := range details {
		fmt.Fprintf(w, "%*s  %s\n", nameWidth, "", d)
	}
}
