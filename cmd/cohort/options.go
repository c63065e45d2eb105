package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/internal/config"
)

// optionsIntro is the introduction of docs/reference/options.md, which precedes the generated tables.
const optionsIntro = `# Options

This page lists every configuration option. Most clusters need only those in [Essentials](../essentials.md). In a terminal,
` + "`cohort options`" + ` prints the same list, and ` + "`cohort options legions`" + ` prints one group.

Options go in a ` + "`[cohort]`" + ` section. They can also follow the file on the command line, as ` + "`--name value`" + ` or
` + "`--name=value`" + `, and then override the file:

` + "```ini" + `
[cohort]
cluster = :7400
cluster-join = 10.0.0.1:7400,10.0.0.2:7400,10.0.0.3:7400
cluster-expect = 3
cluster-secret-file = /etc/cohort/secret
` + "```" + `
` + "```" + `
cohort check cohort.ini
cohort run cohort.ini --node n2
` + "```" + `

- ` + "`cohort check`" + ` and ` + "`cohort run`" + ` report all configuration errors at once, each with its file and line.
- An [unknown option](configuration.md#unknown-options) is an error, and an [unimplemented one](uwsgi-options.md) a notice or an error.
- [configuration.md](configuration.md) describes the syntax, including ` + "`%(name)`, `$(NAME)`, `@(FILE)`, `include`, `if`" + ` and ` +
	"`for`" + `.
- Durations take a unit: ` + "`500ms`, `30s`, `2h`" + `. A bare number means seconds. Sizes are written as ` + "`8`, `64K`" + ` or ` +
	"`1M`" + `.

`

// uwsgiOptionsIntro is the introduction of docs/reference/uwsgi-options.md.
const uwsgiOptionsIntro = `# uWSGI options that cohort does not implement

` + "`cohort options jwsgi`" + ` explains how cohort treats one uWSGI option, and ` + "`cohort convert uwsgi.ini`" + ` reports on a whole file.
This page lists these options by reason. [Options](options.md) lists those that cohort implements.
`

func optionsCommand(c *cli) *cobra.Command {
	var markdown bool
	cmd := &cobra.Command{
		Use: "options [GROUP | NAME | WORD ...]", Short: "List and search the configuration options",
		Long: `Lists the configuration options and their arguments. Give a group, an option
name or keywords to filter the list. Results include unsupported uWSGI options,
with alternatives.

The groups are:
  ` + strings.Join(config.Groups(), "\n  "),
		ValidArgs: config.Groups(),
		RunE: func(cmd *cobra.Command, args []string) error {
			if markdown && slices.Equal(args, []string{"uwsgi"}) {
				fmt.Fprint(cmd.OutOrStdout(), uwsgiOptionsIntro)
				config.UnimplementedMarkdown(cmd.OutOrStdout())
				return nil
			}

			if markdown {
				fmt.Fprint(cmd.OutOrStdout(), optionsIntro)
				config.Markdown(cmd.OutOrStdout())
				return nil
			}

			found := config.Search(args...)
			if len(found) == 0 {
				return usageError{
					fmt.Errorf("no option matches %s; run %s to list all options", strings.Join(args, " and "), cmd.CommandPath()),
				}
			}

			if c.json {
				return c.show(cmd, found, nil)
			}
			config.Help(cmd.OutOrStdout(), found)
			return nil
		},
	}

	cmd.Flags().BoolVar(&markdown, "markdown", false, "print all options as Markdown, as in the manual")
	return cmd
}
