package main

import (
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/api"
)

func (c *client) alarmCommand() *cobra.Command {
	cmd := group(&cobra.Command{Use: "alarm", Short: "Who is told of what, and whether that works"})
	cmd.AddCommand(c.alarmListCommand(), c.alarmTestCommand(), c.alarmRaiseCommand())
	return cmd
}

func (c *client) alarmListCommand() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "The alarms of this node, and what became of their events", Args: exactly(0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := c.status(cmd, func(s api.Status) any { return s.Alarms }, func(w io.Writer, s api.Status) {
				if len(s.Alarms) == 0 {
					fmt.Fprintln(w, "this node has no alarms: alarm = NAME ACTION:ARGS in its ini makes one")
					return
				}
				fmt.Fprintln(w, "ALARM\tACTION\tTO\tRAISED\tDELIVERED\tREPEATED\tDROPPED\tFAILED\tON")
				for _, a := range s.Alarms {
					fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%d\t%d\t%d\t%d\t%s\n", a.Name, a.Action, orDash(a.To), a.Raised, a.Delivered, a.Repeated, a.Dropped, a.Failed, orDash(strings.Join(a.On, " ")))
				}
			})
			return err
		},
	}
}

func (c *client) alarmTestCommand() *cobra.Command {
	return &cobra.Command{
		Use: "test ALARM", Short: "Tell somebody that an alarm works", Args: exactly(1),
		Long: `Has the node tell by one alarm that this is a test, at once and once, and waits
for the answer. Ends with 1 when nobody took it, and says why.`,
		ValidArgsFunction: c.alarmNames,
		RunE: func(cmd *cobra.Command, args []string) error {
			node, err := c.dial()
			if err != nil {
				return err
			}
			if err := node.TestAlarm(cmd.Context(), args[0]); err != nil {
				return err
			}
			return c.show(cmd, api.Alarmed{Alarm: args[0]}, func(w io.Writer) { fmt.Fprintf(w, "%s was told\n", args[0]) })
		},
	}
}

func (c *client) alarmRaiseCommand() *cobra.Command {
	return &cobra.Command{
		Use: "raise ALARM TEXT", Short: "Raise an alarm, for scripts", Args: exactly(2),
		Long: `Raises an alarm as the node itself does: the same text again is only counted for
a while. It does not wait for anybody.`,
		ValidArgsFunction: c.alarmNames,
		RunE: func(cmd *cobra.Command, args []string) error {
			node, err := c.dial()
			if err != nil {
				return err
			}
			if err := node.RaiseAlarm(cmd.Context(), args[0], args[1]); err != nil {
				return err
			}
			return c.show(cmd, api.Alarmed{Alarm: args[0]}, func(w io.Writer) { fmt.Fprintf(w, "%s was raised\n", args[0]) })
		},
	}
}

// completeAlarmName provides shell completion for alarm names.
func (c *client) alarmNames(cmd *cobra.Command, args []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
	var names []string
	if node, err := c.dial(); err == nil && len(args) == 0 {
		s, _ := node.Status(cmd.Context()) // on error there are no completions
		for _, a := range s.Alarms {
			names = append(names, a.Name)
		}
	}
	return names, cobra.ShellCompDirectiveNoFileComp
}
