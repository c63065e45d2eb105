package main

import (
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/internal/config"
)

func convertCommand(c *client) *cobra.Command {
	var output string
	cmd := &cobra.Command{
		Use:   "convert FILE[:SECTION] [-o OUT.ini]",
		Short: "Turn options of uWSGI into an ini of cohort's",
		Long: `Reads an ini, YAML, JSON or XML file of uWSGI and prints an ini with a section
[cohort]. Placeholders, conditions, loops and comments stay; what has no meaning
here becomes a comment that says why. What became of which line is told on the
standard error. The result is read again: the exit code is 0 when it comes to
the same options without mistakes, else 2.`,
		Args: exactly(1), ValidArgsFunction: iniFiles,
		RunE: func(cmd *cobra.Command, args []string) error {
			result, err := config.Convert(args[0], os.LookupEnv)
			if err != nil {
				return newMistakes(args[0], err)
			}
			if output != "" {
				if err := writeNew(output, result.Text); err != nil {
					return err
				}
			}
			err = c.show(cmd, result, func(io.Writer) {
				for _, r := range result.Remarks {
					fmt.Fprintf(cmd.ErrOrStderr(), "%s:%d: %s: %s: %s\n", args[0], r.Line, r.Option, r.What, r.Why)
				}
				if output == "" {
					fmt.Fprint(cmd.OutOrStdout(), result.Text) // bypass tabwriter, since values may contain tabs
				}
			})
			switch {
			case err != nil:
				return err
			case len(result.Mistakes) > 0:
				return usageError{mistakes{"the result for " + args[0], result.Mistakes}}
			case !result.Same:
				return usageError{fmt.Errorf("the result does not come to the same options as %s: see what was lost", args[0])}
			}
			return nil
		},
	}
	cmd.Flags().StringVarP(&output, "output", "o", "", "the `file` to write, which is not there yet; without it the ini is printed")
	return cmd
}

// writeNewFile creates a file that must not exist, and removes it again if writing fails. Its mode is 0600, because a
// configuration may contain secrets.
func writeNew(file, text string) error {
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	if err = errors.Join(err, f.Close()); err != nil {
		os.Remove(file) //nolint:errcheck // the write error is the one to report
	}
	return err
}
