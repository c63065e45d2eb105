package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/config"
)

// cli holds the global flags, which the subcommands share.
type client struct {
	data    string
	json    bool
	service string // data directory to try when no other is found
}

// serviceDataDir is the data directory that examples/cohort.service uses.
const serviceData = "/var/lib/cohort"

// dial returns a client for the selected node. It tries --data, $COHORT_DATA, the only data directory under
// ./cohort-data, and the systemd service's directory, in that order.
func (c *client) dial() (*api.Client, error) {
	dir := c.data
	if dir == "" {
		dir = os.Getenv("COHORT_DATA")
	}
	if dir != "" {
		return api.NewClient(dir), nil
	}
	found, _ := filepath.Glob(filepath.Join("cohort-data", "*", api.SocketName)) // the pattern is valid
	switch len(found) {
	case 1:
		return api.NewClient(filepath.Dir(found[0])), nil
	case 0:
		if _, err := os.Stat(filepath.Join(c.service, api.SocketName)); err == nil || errors.Is(err, os.ErrPermission) {
			return api.NewClient(c.service), nil // the client reports a permission error with advice
		}
		return nil, &api.Error{Kind: api.Unreachable, Text: "no node runs from this directory (there is no cohort-data/*/" + api.SocketName + "), nor in " + c.service + ": name its data directory with --data DIR"}
	}
	var dirs []string
	for _, f := range found {
		dirs = append(dirs, filepath.Dir(f))
	}
	return nil, usageError{fmt.Errorf("several nodes keep their data here: choose one with --data: %s", strings.Join(dirs, ", "))}
}

// showStatus fetches the node's status and prints it: the part that pick selects with --json, or the output of text
// otherwise.
func (c *client) status(cmd *cobra.Command, pick func(api.Status) any, text func(io.Writer, api.Status)) (api.Status, error) {
	node, err := c.dial()
	if err != nil {
		return api.Status{}, err
	}
	s, err := node.Status(cmd.Context())
	if err != nil {
		return s, err
	}
	hidePasswords(s)
	return s, c.show(cmd, pick(s), func(w io.Writer) { text(w, s) })
}

// redactPasswords masks passwords in the daemon and cron commands of s, in place, before s is displayed or logged.
func hidePasswords(s api.Status) {
	for i := range s.Daemons {
		s.Daemons[i].Command = config.MaskCommand(s.Daemons[i].Command)
	}
	for i := range s.Crons {
		s.Crons[i].Command = config.MaskCommand(s.Crons[i].Command)
	}
}

func (c *client) statusCommand() *cobra.Command {
	return &cobra.Command{
		Use: "status", Short: "The node, its cluster, its legions and daemons on one page", Args: exactly(0),
		Long: `The node, its cluster, its legions and daemons on one page. Exits with 4 when a
legion has no lord or a group has no leader.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := c.status(cmd, func(s api.Status) any { return s }, printStatus)
			if err != nil {
				return err
			}
			if none := leaderless(s); len(none) > 0 { // report only this, since it is also why there is no lord
				return unled(none)
			}
			return unled(lordless(s))
		},
	}
}

func (c *client) membersCommand() *cobra.Command {
	return &cobra.Command{
		Use: "members", Short: "The nodes this node knows", Args: exactly(0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := c.status(cmd, func(s api.Status) any { return s.Members }, printMembers)
			return err
		},
	}
}

func (c *client) legionCommand() *cobra.Command {
	return &cobra.Command{
		Use: "legion", Short: "Each legion: its lord, its members, their valor and votes", Args: exactly(0),
		Long: `Each legion: its lord, its members, their valor and votes. Exits with 4 when one
has no lord.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := c.status(cmd, func(s api.Status) any { return s.Legions }, func(w io.Writer, s api.Status) {
				if len(s.Legions) == 0 {
					fmt.Fprintln(w, "this node is in no legion")
				}
				printLegions(w, s)
			})
			if err != nil {
				return err
			}
			return unled(lordless(s))
		},
	}
}

func (c *client) daemonsCommand() *cobra.Command {
	var lines bool
	cmd := &cobra.Command{
		Use: "daemons", Short: "The daemons this node runs now", Args: exactly(0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := c.status(cmd, func(s api.Status) any { return s.Daemons }, func(w io.Writer, s api.Status) {
				if len(s.Daemons) == 0 {
					fmt.Fprintln(w, "this node runs no daemons now; those of a legion run where its lord is")
				}
				printDaemons(w, s)
				printCommands(w, s)
				if lines {
					printLines(w, s)
				}
			})
			return err
		},
	}
	cmd.Flags().BoolVar(&lines, "lines", false, "the last lines that each of them wrote, too")
	return cmd
}

func printLines(w io.Writer, s api.Status) {
	for _, d := range s.Daemons {
		for i, line := range d.Lines {
			if i == 0 {
				fmt.Fprintln(w)
			}
			fmt.Fprintf(w, "%s: %s\n", d.Name, strings.ReplaceAll(line, "\t", " ")) // tabwriter would treat a tab as a column separator
		}
	}
}

// leaderProblems returns a message about the Raft groups that have no leader, or nil if all have one.
func leaderless(s api.Status) []string {
	if s.Waiting != "" {
		return []string{"there is no cluster yet: " + s.Waiting}
	}
	var names []string
	for _, g := range s.Groups {
		if g.Leader == "" {
			names = append(names, g.Name)
		}
	}
	switch len(names) {
	case 0:
		return nil
	case 1:
		return []string{fmt.Sprintf("group %s has no leader: more than half of its voters must run and reach each other", names[0])}
	}
	return []string{fmt.Sprintf("groups %s have no leader: more than half of their voters must run and reach each other", strings.Join(names, " and "))}
}

// lordProblems returns a message, with the reason, for each legion that has no lord.
func lordless(s api.Status) []string {
	var out []string
	for _, l := range s.Legions {
		if l.Lord == "" {
			out = append(out, fmt.Sprintf("legion %s has no lord: %s", l.Name, l.Reason))
		}
	}
	return out
}

func unled(what []string) error {
	if len(what) == 0 {
		return nil
	}
	return &api.Error{Kind: api.NoQuorum, Text: strings.Join(what, "; ")}
}

func (c *client) drainCommand() *cobra.Command {
	var off bool
	cmd := &cobra.Command{
		Use: "drain", Short: "Hand over what this node leads, and take nothing until --off", Args: exactly(0),
		Long: `Hands over every legion this node is lord of and the leadership of both groups,
and keeps it from being given them again until "cohort drain --off" or a
restart. It returns when the others have them: then the node can be stopped.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			node, err := c.dial()
			if err != nil {
				return err
			}
			if err := node.Drain(cmd.Context(), !off); err != nil {
				return err
			}
			return c.show(cmd, api.Drained{Draining: !off}, func(w io.Writer) {
				if off {
					fmt.Fprintln(w, "no longer draining: the node may lead again")
				} else {
					fmt.Fprintln(w, "drained: the node leads nothing, and nothing is given to it until `cohort drain --off` or a restart")
				}
			})
		},
	}
	cmd.Flags().BoolVar(&off, "off", false, "end the drain")
	return cmd
}

func (c *client) forgetCommand() *cobra.Command {
	return &cobra.Command{
		Use: "forget NODE", Short: "Give up the votes of a node that is gone for good", Args: exactly(1),
		Long: `Gives up the votes of a node that is gone for good, so that the others need
fewer for a majority. Without this it keeps them for cluster-reap, or until a
node of its name joins with an empty data directory. A node that is alive is not
forgotten; one that comes back later joins as a new one would.`,
		ValidArgsFunction: c.complete(lostNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			node, err := c.dial()
			if err != nil {
				return err
			}
			if err := node.Forget(cmd.Context(), args[0]); err != nil {
				return err
			}
			return c.show(cmd, api.Forgotten{Node: args[0]}, func(w io.Writer) {
				fmt.Fprintf(w, "%s votes no more\n", args[0])
			})
		},
	}
}

func (c *client) stepDownCommand() *cobra.Command {
	return &cobra.Command{
		Use: "step-down LEGION", Short: "Hand one legion to the next best node", Args: exactly(1),
		Long: `Hands a legion that this node is lord of to the next best member. Nothing keeps
it from coming back: where this node has the greater valor it takes over again
after legion-preempt-delay. To keep it away, use drain.`,
		ValidArgsFunction: c.complete(legionNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			node, err := c.dial()
			if err != nil {
				return err
			}
			if err := node.StepDown(cmd.Context(), args[0]); err != nil {
				return err
			}
			return c.show(cmd, api.SteppedDown{Legion: args[0]}, func(w io.Writer) {
				fmt.Fprintf(w, "this node is lord of %s no more\n", args[0])
			})
		},
	}
}

// completeFromStatus returns a shell completion function that derives a command's first argument from the node's
// status.
func (c *client) complete(names func(s api.Status) []string) cobra.CompletionFunc {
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
func lostNames(s api.Status) (names []string) {
	for _, m := range s.Members {
		if !m.Alive {
			names = append(names, m.Name)
		}
	}
	return names
}
