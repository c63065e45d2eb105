package main

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"math"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/api"
)

// limitKeyHelp explains the KEY argument of the limit subcommands.
const limitKeyHelp = `

KEY is a client address or, for a limit with key=, the value of that key. Use -
to read it from standard input, which keeps it out of the shell history.`

func (c *cli) limitCommand() *cobra.Command {
	cmd := commandGroup(&cobra.Command{
		Use: "limit", Short: "Inspect rate limits, and reset or override single keys",
		Long: `Inspects the rate limits that the limit option defines, and changes the state of
single keys. A change made through one node applies to the whole cluster.

Exit codes: 0 success, 1 request refused or limit not found, 2 invalid argument,
3 node unreachable, 4 no quorum.`,
		Example: `  cohort limit top                       find the clients that are refused
  cohort limit show api 203.0.113.7      see what one client has left
  cohort limit reset api 203.0.113.7     unblock it
  cohort limit set plan KEY 500/s        give one API key a higher rate`,
	})
	cmd.AddCommand(c.limitListCommand(), c.limitTopCommand(), c.limitShowCommand(), c.limitCheckCommand(),
		c.limitResetCommand(), c.limitSetCommand(), c.limitUnsetCommand())
	return cmd
}

func (c *cli) limitListCommand() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List the limits and this node's request counts", Args: exactArgs(0),
		Long: `Lists the limits. KEYS covers the cluster; ALLOWED and REFUSED count requests
to this node since it last started or reloaded. FROM MEMORY is the share of
those that were decided without waiting for a Raft write.

Problems follow the table, including any allowance that is held back from every
key because a busy node was lost.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			node, err := c.dial()
			if err != nil {
				return err
			}
			limits, err := node.Limits(cmd.Context())
			if err != nil {
				return err
			}
			return c.show(cmd, limits, func(w io.Writer) {
				if len(limits) == 0 {
					fmt.Fprintln(w, "no limits are configured; add one with limit = name=api,rate=10/s")
				}
				printLimits(w, api.Status{Limits: limits})
			})
		},
	}
}

func (c *cli) limitTopCommand() *cobra.Command {
	var count int
	cmd := &cobra.Command{
		Use: "top [LIMIT]", Short: "List the busiest keys in the cluster", Args: rangeArgs(0, 1),
		Long: `Lists the busiest keys of one limit or of all limits, with the most refused
first. The counts are approximate and summed over the reachable nodes. Keys
other than addresses are masked; "cohort limit show" prints the same mask.

The most refused keys are kept for 24 hours after their last refusal, also
across reloads. Other keys leave the list after some idle minutes.`,
		ValidArgsFunction: c.completeFromStatus(limitNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			node, err := c.dial()
			if err != nil {
				return err
			}
			top, err := node.TopLimitKeys(cmd.Context(), cmp.Or(args...), count)
			if err != nil {
				return err
			}
			return c.show(cmd, top, func(w io.Writer) { printLimitTop(w, top) })
		},
	}
	cmd.Flags().IntVarP(&count, "count", "n", 20, "`number` of keys to list")
	return cmd
}

// limitKeyCommand completes a subcommand whose first two arguments are a limit and a key.
func (c *cli) limitKeyCommand(cmd *cobra.Command, run func(node *api.Client, limit string, key api.LimitKey, rest []string) error) *cobra.Command {
	var key api.LimitKey
	cmd.Long += limitKeyHelp
	cmd.ValidArgsFunction = c.completeFromStatus(limitNames)
	cmd.Flags().BoolVar(&key.Address, "address", false, "treat KEY as the address of a client that sent no key")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if key.Key = args[1]; key.Key == "-" {
			lines := bufio.NewScanner(cmd.InOrStdin())
			if !lines.Scan() {
				return usageError{fmt.Errorf("read key from standard input: %w", cmp.Or(lines.Err(), io.EOF))}
			}
			key.Key = lines.Text()
		}
		node, err := c.dial()
		if err != nil {
			return err
		}
		return run(node, args[0], key, args[2:])
	}
	return cmd
}

func (c *cli) limitShowCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "show LIMIT KEY", Short: "Show what a key has left, without counting a request", Args: exactArgs(2),
		Long: `Shows what a key has left of each rate, without counting a request. It reads
this node's replica, so it works without a quorum. Requests that busy nodes
admitted from memory appear after about 100 ms.`,
	}
	return c.limitKeyCommand(cmd, func(node *api.Client, limit string, key api.LimitKey, _ []string) error {
		s, err := node.ShowLimitKey(cmd.Context(), limit, key)
		if err != nil {
			return err
		}
		return c.show(cmd, s, func(w io.Writer) { printLimitKey(w, s) })
	})
}

func (c *cli) limitCheckCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "check LIMIT[,LIMIT...] KEY", Short: "Count a request; exit with code 1 if it is refused", Args: exactArgs(2),
		Long: `Counts one request against all of the limits, or against none if one refuses it.
Exits with code 0 if the request is allowed, and 1 if it is refused.`,
		Example: `  cohort limit check mail "$customer" && send-report`,
	}
	cost := cmd.Flags().Int64("cost", 0, "`units` to debit (default: the limit's cost=, or 1)")
	return c.limitKeyCommand(cmd, func(node *api.Client, limits string, key api.LimitKey, _ []string) error {
		req := api.LimitCheckRequest{LimitKey: key}
		if cmd.Flags().Changed("cost") {
			req.Cost = cost
		}
		d, err := node.CheckLimit(cmd.Context(), limits, req)
		if err != nil {
			return err
		}
		if err := c.show(cmd, d, func(w io.Writer) { fmt.Fprintln(w, formatDecision(d)) }); err != nil || d.Allowed {
			return err
		}
		return &api.Error{Kind: api.Failed} // no message: the refusal has been printed
	})
}

func (c *cli) limitResetCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "reset LIMIT KEY", Short: "Clear the counts of a key", Args: exactArgs(2),
		Long: `Clears the counts of a key on all nodes, which unblocks it. An override stays.`,
	}
	return c.limitKeyCommand(cmd, func(node *api.Client, limit string, key api.LimitKey, _ []string) error {
		if err := node.ResetLimitKey(cmd.Context(), limit, key); err != nil {
			return err
		}
		return c.showLimitChange(cmd, limit, "the key's counts were cleared")
	})
}

func (c *cli) limitSetCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "set LIMIT KEY RATE...", Short: "Override the rates of a key", Args: rangeArgs(3, math.MaxInt),
		Long: `Overrides rates of the limit for one key, on all nodes, until "cohort limit
unset" or the next "set". Each RATE has the form N/PERIOD, as in rate=.

A RATE replaces the limit's rate with the same period, and keeps its counts. If
the limit has no such rate, it is added. The limit's other rates and its
concurrency= still apply. The key is never evicted.`,
		Example: `  cohort limit set plan "$api_key" 500/s 1000000/day`,
	}
	return c.limitKeyCommand(cmd, func(node *api.Client, limit string, key api.LimitKey, rates []string) error {
		if err := node.SetLimitKey(cmd.Context(), limit, api.LimitSetRequest{LimitKey: key, Rates: rates}); err != nil {
			return err
		}
		return c.showLimitChange(cmd, limit, "the key is now limited to "+strings.Join(rates, " and ")+"; rates with other periods still apply")
	})
}

func (c *cli) limitUnsetCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "unset LIMIT KEY", Short: "Remove the override of a key", Args: exactArgs(2),
		Long: `Returns a key to the configured rates. It is not an error if it has no override.
The key keeps its counts.`,
	}
	return c.limitKeyCommand(cmd, func(node *api.Client, limit string, key api.LimitKey, _ []string) error {
		if err := node.UnsetLimitKey(cmd.Context(), limit, key); err != nil {
			return err
		}
		return c.showLimitChange(cmd, limit, "the key now has the configured rates")
	})
}

func (c *cli) showLimitChange(cmd *cobra.Command, limit, text string) error {
	return c.show(cmd, api.LimitResponse{Limit: limit}, func(w io.Writer) { fmt.Fprintf(w, "limit %s: %s\n", limit, text) })
}

func limitNames(s api.Status) (names []string) {
	for _, l := range s.Limits {
		names = append(names, l.Name)
	}
	return names
}

// printLimits prints a table of the limits, followed by a line for each state that needs an operator's attention.
func printLimits(w io.Writer, s api.Status) {
	if len(s.Limits) == 0 {
		return
	}
	fmt.Fprintln(w, "LIMIT\tRATES\tKEY\tMODE\tKEYS\tALLOWED\tREFUSED\tFROM MEMORY")
	for _, l := range s.Limits {
		rates := strings.Join(l.Rates, " ")
		if l.Concurrency > 0 {
			rates = strings.TrimSpace(fmt.Sprintf("%s concurrency=%d", rates, l.Concurrency))
		}
		fromMemory := "-"
		if decided := l.Allowed + l.Refused; decided > 0 {
			fromMemory = fmt.Sprintf("%d%%", 100*(l.AllowedFromMemory+l.RefusedFromMemory)/decided)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%d\t%d\t%d\t%s\n", l.Name, rates, cmp.Or(l.Key, "address"), l.Mode, l.Keys, l.Allowed, l.Refused, fromMemory)
	}
	fmt.Fprintln(w, "the last three columns count this node only; `cohort limit top` sums all nodes")
	for _, l := range s.Limits {
		if l.ShadowRefused > 0 {
			fmt.Fprintf(w, "limit %s: would have refused %s on this node\n", l.Name, pluralize(int(l.ShadowRefused), "request"))
		}
		switch {
		case l.Error != "":
			fmt.Fprintf(w, "limit %s: applying unavailable=%s: %s\n", l.Name, l.Unavailable, l.Error)
		case l.Fallback:
			fmt.Fprintf(w, "limit %s: applying unavailable=%s: this node has no quorum\n", l.Name, l.Unavailable)
		}
		if l.HeldBack > 0 {
			fmt.Fprintf(w, "limit %s: %d per key is held back for busy nodes that stopped reporting, for up to one period\n", l.Name, l.HeldBack)
		}
		if l.AllowanceRefused {
			fmt.Fprintf(w, "limit %s: no room for this node's allowance; each admission waits for a commit\n", l.Name)
		}
		if len(l.Differs) > 0 {
			fmt.Fprintf(w, "limit %s: defined differently on %s\n", l.Name, strings.Join(l.Differs, ", "))
		}
		if l.Evictions > 0 {
			fmt.Fprintf(w, "limit %s: %s evicted from a full table; raise max-keys (now %d)\n", l.Name, pluralize(int(l.Evictions), "key"), l.MaxKeys)
		}
	}
}

func printLimitTop(w io.Writer, top api.LimitTop) {
	if len(top.Keys) == 0 {
		fmt.Fprintln(w, "no requests have been counted")
	} else {
		fmt.Fprintln(w, "LIMIT\tKEY\tALLOWED\tREFUSED")
	}
	for _, k := range top.Keys {
		fmt.Fprintf(w, "%s\t%s\t%d\t%d\n", k.Limit, k.Key, k.Allowed, k.Refused)
	}
	if len(top.Unreachable) > 0 {
		fmt.Fprintf(w, "not included, because unreachable: %s\n", strings.Join(top.Unreachable, ", "))
	}
}

func printLimitKey(w io.Writer, s api.LimitKeyState) {
	state := "not blocked"
	if s.Blocked {
		state = "blocked, retry in " + formatWait(s.RetryAfter)
	}
	if s.Override {
		state += "; rates overridden"
	}
	fmt.Fprintf(w, "limit %s, key %s: %s\n", s.Limit, s.Key, state)
	fmt.Fprintln(w, "RATE\tUSED\tREMAINING\tMORE IN")
	for _, r := range s.Rates {
		wait := "-"
		used := r.Limit - r.Remaining - r.HeldBack
		if used > 0 {
			wait = formatWait(r.Reset)
		}
		fmt.Fprintf(w, "%s\t%d\t%d\t%s\n", r.Rate, used, r.Remaining, wait)
	}
	if s.Concurrency > 0 {
		fmt.Fprintf(w, "concurrency=%d\t%d\t%d\t-\n", s.Concurrency, s.InFlight, s.Concurrency-s.InFlight)
	}
	for _, r := range s.Rates {
		if r.HeldBack > 0 {
			fmt.Fprintf(w, "%d of %s is held back for busy nodes that stopped reporting\n", r.HeldBack, r.Rate)
		}
	}
}

func formatDecision(d api.LimitDecision) string {
	var text string
	switch {
	case !d.Allowed:
		text = fmt.Sprintf("refused by limit %s, retry in %s", d.Limit, formatWait(d.RetryAfter))
	case d.Limit != "":
		text = fmt.Sprintf("allowed, but limit %s is in shadow mode and would have refused", d.Limit)
	case d.Remaining < 0:
		text = "allowed, not counted"
	default:
		text = fmt.Sprintf("allowed, %d remaining", d.Remaining)
	}
	if d.Fallback {
		text += " (decided by unavailable=, not by the cluster)"
	}
	return text
}

// formatWait rounds d up to whole seconds, as Retry-After does.
func formatWait(d time.Duration) string {
	return (d + time.Second - 1).Truncate(time.Second).String()
}
