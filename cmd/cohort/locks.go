package main

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"
)

func (c *cli) locksCommand() *cobra.Command {
	return &cobra.Command{
		Use: "locks", Short: "List the locks that are held or waited for", Args: exactArgs(0),
		Long: `Lists the locks of "cohort lock", with the node of each holder, its epoch and
the number of waiters. A node without a quorum shows its own copy, and says so
on standard error.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			node, err := c.dial()
			if err != nil {
				return err
			}
			list, err := node.Locks(cmd.Context())
			if err != nil {
				return err
			}
			if list.Stale {
				cmd.PrintErrln("cohort: this node has no quorum; its copy of the locks may be out of date")
			}
			return c.show(cmd, list, func(w io.Writer) {
				if len(list.Locks) == 0 {
					fmt.Fprintln(w, "no lock is held or waited for")
					return
				}
				fmt.Fprintln(w, "NAME\tHOLDER\tEPOCH\tWAITERS")
				for _, l := range list.Locks {
					if l.Holder == "" {
						fmt.Fprintf(w, "%s\t-\t-\t%d\n", l.Name, l.Waiters)
					} else {
						fmt.Fprintf(w, "%s\t%s\t%d\t%d\n", l.Name, l.Holder, l.Epoch, l.Waiters)
					}
				}
			})
		},
	}
}
