package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/config"
)

// cli holds the global flags, which the subcommands share.
type cli struct {
	data    string
	json    bool
	service service  // the node to use when no other is named or found
	warned  []string // warnings that were printed
}

// showStatus fetches the node's status and prints it: the part that pick selects with --json, or the output of text
// otherwise.
func (c *cli) showStatus(cmd *cobra.Command, pick func(api.Status) any, text func(io.Writer, api.Status)) (api.Status, error) {
	node, err := c.dial()
	if err != nil {
		return api.Status{}, err
	}
	s, err := node.Status(cmd.Context())
	if err != nil {
		return s, err
	}
	redactPasswords(s)
	return s, c.show(cmd, pick(s), func(w io.Writer) { text(w, s) })
}

// redactPasswords masks passwords in the daemon and cron commands of s, in place, before s is displayed or logged.
func redactPasswords(s api.Status) {
	for i := range s.Daemons {
		s.Daemons[i].Command = config.MaskCommand(s.Daemons[i].Command)
	}
	for i := range s.Crons {
		s.Crons[i].Command = config.MaskCommand(s.Crons[i].Command)
	}
}

func (c *cli) statusCommand() *cobra.Command {
	var watch, verbose bool
	cmd := &cobra.Command{
		Use: "status", Short: "Show the state of the node, cluster, legions and daemons", Args: exactArgs(0),
		Long: `Shows the health of the whole cluster, each problem with its cause and remedy,
and the state of this node. Exits with code 0 if the cluster is healthy, 5 if it
is degraded, and 4 if it is unavailable: a Raft group has no leader, or a legion
has no lord or is unhealthy.

With --watch, it shows the status every second until interrupted, even while the
node is unreachable, and then exits with code 0. With --watch and --json, each
status or error is one JSON object on one line.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if watch {
				return c.watchStatus(cmd.Context(), cmd.OutOrStdout(), verbose)
			}
			s, err := c.showStatus(cmd, func(s api.Status) any { return s }, func(w io.Writer, s api.Status) { printStatus(w, s, verbose) })
			if err != nil {
				return err
			}
			return statusError(s)
		},
	}

	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "keep showing the current status")
	cmd.Flags().BoolVarP(&verbose, "verbose", "v", false, "also show the Raft groups, and the share of limit decisions from memory")
	return cmd
}

func (c *cli) membersCommand() *cobra.Command {
	return &cobra.Command{
		Use: "members", Short: "List the cluster members", Args: exactArgs(0),
		Long: `Lists every member of the cluster, voters first. That includes the healthy
clients, which "cohort status" shows as one line if there are more than five.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := c.showStatus(cmd, func(s api.Status) any { return s.Members }, printMembers)
			return err
		},
	}
}

func (c *cli) legionCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "legion", Short: "Show each legion's lord, members, valor and votes", Args: exactArgs(0),
		Long: `Shows the lord (leader) of each legion, and the valor (election priority) and
vote of each member. Exits with code 4 if a legion has no lord and is not
stopped.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := c.showStatus(cmd, func(s api.Status) any { return s.Legions }, func(w io.Writer, s api.Status) {
				if len(s.Legions) == 0 {
					fmt.Fprintln(w, "this node is not a member of any legion")
				}
				printLegions(w, s)
			})
			if err != nil {
				return err
			}
			return noQuorumError(lordProblems(s))
		},
	}

	cmd.AddCommand(append(c.maintenanceCommands(), c.legionClearCommand())...)
	return cmd
}

func (c *cli) legionClearCommand() *cobra.Command {
	return &cobra.Command{
		Use: "clear [LEGION...]", Short: "Forget earlier failures and the result of step-down", Args: cobra.ArbitraryArgs,
		Long: `Deletes the hold-downs of the named legions, or of all legions of this node, and
the result of their last step-down. Valor then decides again, so the lord may
change. It also ends the backoff after a failed lord hook, and clears the
problem unlord-failed, which lets a blocked legion elect its next lord.`,
		ValidArgsFunction: c.completeFromStatus(legionNames),
		RunE: func(cmd *cobra.Command, names []string) error {
			node, err := c.dial()
			if err != nil {
				return err
			}

			if len(names) == 0 {
				s, err := node.Status(cmd.Context())
				if err != nil {
					return err
				}
				if names = legionNames(s); len(names) == 0 {
					return usageError{errors.New("this node is not a member of any legion: name the legion to clear")}
				}
			}

			var cleared []api.ClearLegionResponse
			for _, name := range names {
				response, err := node.ClearLegion(cmd.Context(), name)
				if err != nil {
					return err
				}
				cleared = append(cleared, response)
			}

			return c.show(cmd, cleared, func(w io.Writer) {
				fmt.Fprintf(w, "cleared the failures and the step-down of %s\n", strings.Join(names, ", "))
			})
		},
	}
}

// leaderProblems returns a message about the Raft groups that have no leader, or nil if all have one.
func leaderProblems(s api.Status) []string {
	if s.BootstrapStatus != "" {
		return []string{"there is no cluster yet: " + s.BootstrapStatus}
	}

	var names []string
	for _, g := range s.RaftGroups {
		if g.Leader == "" {
			names = append(names, g.Name)
		}
	}

	switch len(names) {
	case 0:
		return nil
	case 1:
		return []string{fmt.Sprintf("raft group %s has no leader: a majority of its voters must be running and connected", names[0])}
	}

	return []string{
		fmt.Sprintf("raft groups %s have no leader: a majority of their voters must be running and connected", strings.Join(names, " and ")),
	}
}

// warnIfStale prints a warning if the node has no quorum, for a command that has read what from the node's replica.
func warnIfStale(cmd *cobra.Command, node *api.Client, what string) {
	s, _ := node.Status(cmd.Context()) // the command has its result, so an error only omits the warning
	if len(leaderProblems(s)) > 0 {
		cmd.PrintErrf("cohort: this node has no quorum; its copy of the %s may be out of date\n", what)
	}
}

// lordProblems returns a message, with the reason, for each legion that has no lord.
func lordProblems(s api.Status) []string {
	var out []string
	for _, l := range s.Legions {
		if l.Lord == "" && !l.Stopped {
			out = append(out, fmt.Sprintf("legion %s has no lord: %s", l.Name, l.Reason))
		}
	}
	return out
}

func noQuorumError(problems []string) error {
	if len(problems) == 0 {
		return nil
	}
	return &api.Error{Kind: api.NoQuorum, Message: strings.Join(problems, "; ")}
}

func (c *cli) drainCommand() *cobra.Command {
	var off bool
	var options api.DrainOptions
	cmd := &cobra.Command{
		Use: "drain", Short: "Hand over all leadership and stay ineligible until --off", Args: exactArgs(0),
		Long: `Hands over every legion that this node is lord of, and the leadership of both
Raft groups. The node stays ineligible until "cohort drain --off", even if it
restarts. The command returns when other nodes have taken over, so the node can
then be stopped safely.

A legion first waits up to an hour for its cron jobs that are running when the
drain begins. Programs under "cohort lock" on this node are stopped and named.
With --wait, lock holders and all cron jobs of legions may finish for that long
instead, while the node gets no new lock. --wait 0 stops them at once.
Interrupting the command does not cancel the drain.

The drain is refused if the cluster is degraded and stopping this node would
lose the quorum of a Raft group or a legion.

If no other member of a legion can become lord, the legion's daemons stop in the
whole cluster. The command then prints a warning, and still drains the node.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			node, err := c.dial()
			if err != nil {
				return err
			}
			if off && options.Wait != 0 {
				return usageError{errors.New("--wait cannot be combined with --off")}
			}

			if cmd.Flags().Changed("wait") && options.Wait == 0 {
				options.Wait = api.NoDrainWait
			}

			if !off {
				hasHolders := announceHolders(cmd, node)
				s, _ := node.Status(cmd.Context()) // the drain reports its own errors
				options.Wait = announceCronJobs(cmd.ErrOrStderr(), s, options.Wait, hasHolders)
			}
			result, err := node.Drain(cmd.Context(), !off, options)

			// A conflict means that the drain was refused. After other errors, it may have taken effect.
			if refusal := (*api.Error)(nil); !off && (!errors.As(err, &refusal) || refusal.Kind != api.Conflict) {
				s, _ := node.Status(cmd.Context()) // the drain has waited for current health reports, and reports its own errors
				for _, w := range drainWarnings(s) {
					fmt.Fprintln(cmd.ErrOrStderr(), "warning:", w)
				}
			}
			if err != nil {
				return err
			}
			return c.show(cmd, result, func(w io.Writer) {
				printDrainedLocks(w, result)
				if off {
					fmt.Fprintln(w, "drain canceled: the node is eligible for leadership again")
				} else {
					fmt.Fprintln(w, "drained: the node holds no leadership and is ineligible until `cohort drain --off`")
				}
			})
		},
	}

	cmd.Flags().BoolVar(&off, "off", false, "cancel the drain")
	cmd.Flags().DurationVar(&options.Wait, "wait", 0, "let lock holders and legion cron jobs finish for up to this long before stopping them")
	cmd.Flags().BoolVar(&options.Force, "force", false, "drain even if stopping the node would lose a quorum")
	return cmd
}

// announceCronJobs names the running cron jobs of legions, and says what a drain with the given wait does to them. It
// returns the wait to request.
//
// The node applies the default wait, and a node that has not been upgraded yet may have none. The wait is then requested
// explicitly, unless that would also delay the stop of lock holders.
func announceCronJobs(stderr io.Writer, s api.Status, wait time.Duration, hasHolders bool) time.Duration {
	running := slices.DeleteFunc(slices.Clone(s.Crons), func(j api.CronJob) bool { return j.Legion == "" || j.Running == 0 })
	if len(running) > 0 && wait == 0 && s.Version != versionText() {
		if hasHolders {
			fmt.Fprintf(stderr, "warning: the node runs version %s, which may stop its running cron jobs; --wait lets them finish\n", s.Version)
			return wait
		}
		wait = api.DrainJobWait
	}

	for _, j := range running {
		if wait == api.NoDrainWait {
			fmt.Fprintf(stderr, "stopping cron job %s of legion %s\n", j.Name, j.Legion)
			continue
		}
		fmt.Fprintf(stderr, "waiting for cron job %s of legion %s; it is stopped if it still runs after %v, or by `cohort drain --wait 0`\n",
			j.Name, j.Legion, cmp.Or(wait, api.DrainJobWait))
	}
	return wait
}

// drainWarnings returns a warning for each legion in which no other member can be lord. It takes the drain flags from the
// node's own view of its legions, which is more recent than LegionHealth.Candidates but includes members that are down.
func drainWarnings(s api.Status) (warnings []string) {
	isUp := func(name string) bool {
		return slices.ContainsFunc(s.Health.Nodes, func(n api.NodeHealth) bool { return n.Name == name && n.State == api.NodeOK })
	}
	for _, l := range s.Legions {
		var eligible, replaceable bool
		for _, m := range l.Members {
			fit := !m.Stuck && m.AwaitsMove == "" && m.RequiredCheck == "" && (m.RoleCheck == "" || m.RoleCheck == api.CheckPassed)
			if m.Node == s.Node && !m.External {
				eligible = !m.Arbiter && m.RoleCheck != api.CheckFailed
			} else if !m.Arbiter && !m.Draining && fit && (m.External || isUp(m.Node)) {
				replaceable = true
			}
		}
		if eligible && !replaceable && !l.Stopped {
			warnings = append(warnings, fmt.Sprintf("no other member of legion %s can become lord, so its daemons stop in the whole cluster; "+
				"start or undrain another member, or run `cohort drain --off`", l.Name))
		}
	}
	return warnings
}

func (c *cli) forgetCommand() *cobra.Command {
	return &cobra.Command{
		Use: "forget NODE", Short: "Remove a permanently lost node from the Raft groups", Args: exactArgs(1),
		Long: `Removes a permanently lost node from the Raft groups, so that it no longer
counts toward the quorum. Otherwise it stays a voter until cluster-reap expires,
or until a node with the same name joins with an empty data directory.

To remove a live node, run "cohort leave" on it instead. A forgotten node that
returns joins again.`,
		ValidArgsFunction: c.completeFromStatus(deadMemberNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			node, err := c.dial()
			if err != nil {
				return err
			}
			response, err := node.Forget(cmd.Context(), args[0])
			if err != nil {
				return err
			}
			return c.show(cmd, response, func(w io.Writer) {
				fmt.Fprintf(w, "%s was removed from the Raft groups\n", args[0])
			})
		},
	}
}

func (c *cli) stepDownCommand() *cobra.Command {
	var to string
	cmd := &cobra.Command{
		Use: "step-down LEGION", Short: "Hand a legion over to another node", Args: exactArgs(1),
		Long: `Hands a legion over to the next best member, or to the node given with --to. The
command works on any node. The new lord stays, whatever its valor, until it
fails or is drained, or until the next step-down or "cohort legion clear".`,
		ValidArgsFunction: c.completeFromStatus(legionNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			node, err := c.dial()
			if err != nil {
				return err
			}

			currentLord := func() string {
				s, _ := node.Status(cmd.Context()) // on error the lord is unknown
				for _, l := range s.Legions {
					if l.Name == args[0] {
						return l.Lord
					}
				}
				return ""
			}

			before := currentLord()
			response, err := node.StepDown(cmd.Context(), args[0], to)
			if err != nil {
				return err
			}

			return c.show(cmd, response, func(w io.Writer) {
				fmt.Fprintln(w, describeStepDown(args[0], to, before, currentLord()))
			})
		},
	}

	cmd.Flags().StringVar(&to, "to", "", "name or ID of the `NODE` that becomes lord")
	return cmd
}

// describeStepDown describes a successful step-down, given the lords before and after it. A lord is "" if it is unknown.
func describeStepDown(legion, to, before, after string) string {
	if to != "" && to == before {
		return fmt.Sprintf("%s is already lord of %s, and is now preferred", to, legion)
	}
	if after == before { // the status can lag behind the handover
		after = ""
	}
	return fmt.Sprintf("legion %s was handed over to %s", legion, cmp.Or(to, after, "the next best member"))
}

// completeFromStatus returns a shell completion function that derives a command's first argument from the node's
// status.
func (c *cli) completeFromStatus(names func(s api.Status) []string) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
		var found []string
		if node, err := c.dial(); err == nil && len(args) == 0 {
			s, _ := node.Status(cmd.Context()) // on error there are no completions
			found = names(s)
		}
		return found, cobra.ShellCompDirectiveNoFileComp
	}
}

func legionNames(s api.Status) (names []string) {
	for _, l := range s.Legions {
		names = append(names, l.Name)
	}
	return names
}

// deadMemberNames returns the nodes that "cohort forget" can remove.
func deadMemberNames(s api.Status) (names []string) {
	for _, m := range s.Members {
		if !m.Alive {
			names = append(names, m.Name)
		}
	}
	return names
}
