package main

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/internal/config"
)

func convertCommand(c *cli) *cobra.Command {
	var output string
	cmd := &cobra.Command{
		Use:   "convert FILE[:SECTION] [-o OUT.ini]",
		Short: "Convert a uWSGI configuration to a cohort INI file",
		Long: `Reads a uWSGI configuration in INI, YAML, JSON or XML format, and prints an INI
file with a [cohort] section. Placeholders, conditions, loops and comments are
preserved. Options that do not apply to cohort become comments that explain why.
A Python application becomes an app line. Remarks about individual lines go to
standard error. Without log-format, the request log changes to cohort's format.

Exits with code 0 if the result passes "cohort check" on this machine and has
the same options and applications as the input, and 2 otherwise.`,
		Args: exactArgs(1), ValidArgsFunction: completeConfigFile,
		RunE: func(cmd *cobra.Command, args []string) error {
			result, err := config.Convert(args[0], os.LookupEnv)
			if err != nil {
				return newConfigErrors(args[0], err)
			}

			if output != "" {
				if err := writeNewFile(output, result.Text); err != nil {
					return err
				}
			}

			if len(result.Errors) == 0 {
				result.Errors = checkConverted(args[0], result.Config)
			}

			err = c.show(cmd, result, func(io.Writer) {
				for _, r := range result.Remarks {
					fmt.Fprintf(cmd.ErrOrStderr(), "%s:%d: %s: %s: %s\n", args[0], r.Line, r.Option, r.Action, r.Reason)
				}
				if output == "" {
					fmt.Fprint(dataOutput(cmd.OutOrStdout()), result.Text) // bypass tabwriter, since values may contain tabs
				}
			})
			switch {
			case err != nil:
				return err
			case len(result.Errors) > 0:
				return usageError{configErrors{"converted " + args[0], result.Errors}}
			case !result.Equivalent:
				return usageError{fmt.Errorf("the converted configuration is not equivalent to %s: see the remarks marked \"lost\"", args[0])}
			}
			return nil
		},
	}

	cmd.Flags().StringVarP(&output, "output", "o", "", "write to `file`, which must not exist (default: standard output)")
	return cmd
}

// checkConverted returns the errors that "cohort check" would report for cfg, the loaded conversion of file. Like that
// command, it may change the directory and the user of the process.
func checkConverted(file string, cfg *config.Config) []string {
	report, _ := checkConfig(file, cfg, nil) // the report lists the errors
	name, _, _ := strings.Cut(file, ":")     // without the section
	for i, message := range report.Errors {
		if line := errorLine(name, message); line != math.MaxInt {
			report.Errors[i] = fmt.Sprintf("line %d of the output:%s", line, strings.TrimPrefix(message, fmt.Sprintf("%s:%d:", name, line)))
		}
	}
	return report.Errors
}

// writeNewFile creates a file that must not exist, and removes it again if writing fails. Its mode is 0600, because a
// configuration may contain secrets.
func writeNewFile(file, text string) error {
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	if err = errors.Join(err, f.Close()); err != nil {
		os.Remove(file) // the write error is the one to report
	}
	return err
}
