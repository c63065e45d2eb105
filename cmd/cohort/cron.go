package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/api"
)

func (c *client) cronCommand() *cobra.Command {
	list := func(cmd *cobra.Command, _ []string) error {
		_, err := c.status(cmd, func(s api.Status) any { return s.Crons }, func(w io.Writer, s api.Status) {
			if len(s.Crons) == 0 {
				fmt.Fprintln(w, "there is no job: cron = 30 2 * * * COMMAND makes one that runs at 02:30")
			}
			printCrons(w, s)
		})
		return err
	}
	cmd := group(&cobra.Command{Use: "cron", Short: "The jobs that run by the clock, how they went, and one of them now"})
	cmd.RunE = list
	cmd.AddCommand(
		&cobra.Command{Use: "list", Short: "The jobs, when each is due, and how it went last on this node", Args: exactly(0), RunE: list},
		c.cronHistoryCommand(),
		&cobra.Command{
			Use: "run JOB", Short: "Run a job now, and wait for its end", Args: exactly(1),
			Long: `Runs a job now, whatever its schedule, and shows what it says. Exits with 1 when
it fails. A job of a legion runs on the node that is lord. With Ctrl-C only the
waiting ends, and the job goes on.`,
			ValidArgsFunction: c.jobNames, RunE: c.cronRun,
		})
	return cmd
}

func (c *client) cronHistoryCommand() *cobra.Command {
	var lines bool
	cmd := &cobra.Command{
		Use: "history JOB", Short: "The last runs of a job, and what the latest of them said", Args: exactly(1),
		Long: `The last runs of a job, the latest first, and the end of what that one said. A
job of a legion ran where its lord was: all nodes that answer are asked.`,
		ValidArgsFunction: c.jobNames,
		RunE: func(cmd *cobra.Command, args []string) error {
			node, err := c.dial()
			if err != nil {
				return err
			}
			runs, err := node.CronRuns(cmd.Context(), args[0])
			if err != nil {
				return err
			}
			return c.show(cmd, runs, func(w io.Writer) { printRuns(w, args[0], runs, lines) })
		},
	}
	cmd.Flags().BoolVar(&lines, "lines", false, "what each of them said")
	return cmd
}

// cronPollInterval is how often "cohort cron run" checks whether the job has finished.
const lookAgain = 200 * time.Millisecond

func (c *client) cronRun(cmd *cobra.Command, args []string) error {
	node, err := c.dial()
	if err != nil {
		return err
	}
	run, err := node.CronRun(cmd.Context(), args[0])
	if err != nil {
		return err
	}
	for began := run.Began; !run.Ended; {
		select {
		case <-time.After(lookAgain):
		case <-cmd.Context().Done():
			return fmt.Errorf("%s goes on: cohort cron history %s tells how it ends", args[0], args[0])
		}
		runs, err := node.CronRuns(cmd.Context(), args[0])
		if err != nil {
			return err
		}
		found := false
		for _, r := range runs {
			if r.Node == run.Node && r.Began.Equal(began) {
				run, found = r, true
			}
		}
		if !found {
			return fmt.Errorf("nothing is known of that run of %s any more", args[0])
		}
	}
	if err := c.show(cmd, run, func(w io.Writer) { printSaid(w, run) }); err != nil || run.Good {
		return err
	}
	return &api.Error{Kind: api.Failed, Text: fmt.Sprintf("%s failed after %s: %s", args[0], run.Took.Round(time.Millisecond), run.Why)}
}

// completeJobName provides shell completion for cron job names.
func (c *client) jobNames(cmd *cobra.Command, args []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
	var names []string
	if node, err := c.dial(); err == nil && len(args) == 0 {
		s, _ := node.Status(cmd.Context()) // on error there are no completions
		for _, j := range s.Crons {
			names = append(names, j.Name)
		}
	}
	return names, cobra.ShellCompDirectiveNoFileComp
}

func printCrons(w io.Writer, s api.Status) {
	if len(s.Crons) == 0 {
		return
	}
	fmt.Fprintln(w, "JOB\tSCHEDULE\tNEXT\tLEGION\tLAST\tRESULT\tCOMMAND")
	for _, j := range s.Crons {
		last, result := "-", "-"
		if j.Last != nil {
			last, result = j.Last.Began.Format(time.DateTime), resultOf(*j.Last)
		}
		next := "-"
		if !j.Next.IsZero() {
			next = j.Next.Format(time.DateTime + " -0700")
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", j.Name, j.Schedule, next, orDash(j.Legion), last, result, oneLine(j.Command))
	}
}

func resultOf(r api.CronRun) string {
	switch {
	case !r.Ended:
		return "running"
	case r.Good:
		return "ok"
	}
	return oneLine(r.Why)
}

func printRuns(w io.Writer, job string, runs []api.CronRun, lines bool) {
	if len(runs) == 0 {
		fmt.Fprintf(w, "%s has not run yet\n", job)
		return
	}
	fmt.Fprintln(w, "BEGAN\tFOR\tTOOK\tNODE\tRESULT")
	for _, r := range runs {
		scheduled, took := "by hand", "-"
		if !r.Scheduled.IsZero() {
			scheduled = r.Scheduled.Format(time.DateTime)
		}
		if r.Ended {
			took = r.Took.Round(time.Millisecond).String()
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", r.Began.Format(time.DateTime), scheduled, took, r.Node, resultOf(r))
	}
	if !lines { // show the latest finished run, since unfinished runs have no output yet
		latest := max(slices.IndexFunc(runs, func(r api.CronRun) bool { return r.Ended }), 0)
		runs = runs[latest : latest+1]
	}
	for _, r := range runs {
		if len(r.Lines) > 0 {
			fmt.Fprintf(w, "\n%s, %s:\n", r.Node, r.Began.Format(time.DateTime))
			printSaid(w, r)
		}
	}
}

// printRunOutput prints the last lines of a run's output.
func printSaid(w io.Writer, r api.CronRun) {
	for _, line := range r.Lines {
		fmt.Fprintln(w, strings.ReplaceAll(line, "\t", " ")) // tabwriter would treat a tab as a column separator
	}
}
