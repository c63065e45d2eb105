package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/internal/config"
)

// optionsIntro is the introduction of docs/options.md, which precedes the generated tables.
const optionsIntro = `# Options

This page is printed from the table that the binary itself reads: ` + "`cohort options --markdown`" + `. On a terminal,
` + "`cohort options`" + ` shows the same, and ` + "`cohort options legions`" + ` one group of it, and ` + "`cohort options wsgi-file`" + ` what becomes of an option of uWSGI.

An option stands in a section ` + "`[uwsgi]`" + `, which uWSGI reads too, or in ` + "`[cohort]`" + `, which it passes over; both may stand in one
file. On the command line the same options follow the file, as ` + "`--name value`" + ` or ` + "`--name=value`" + `, and win over it:

` + "```ini" + `
[uwsgi]
http-socket = :8080
master = true

[cohort]
node = n1
cluster = 10.0.0.1:7400
cluster-join = 10.0.0.1:7400,10.0.0.2:7400,10.0.0.3:7400
cluster-expect = 3
cluster-secret-file = /etc/cohort/secret
` + "```" + `
` + "```" + `
cohort run node.ini --node n2 --cluster 10.0.0.2:7400
cohort check node.ini
` + "```" + `

- ` + "`cohort check`" + ` and the start of a node say all mistakes at once, each with its file and line.
- A name that is not known is a mistake in ` + "`[cohort]`" + `, and in ` + "`[uwsgi]`" + ` where it looks misspelt; see ` + "`strict`" + `. An option of uWSGI
  that cohort does not have is a notice.
- [configuration.md](configuration.md) is the language: ` + "`%(name)`, `$(NAME)`, `@(FILE)`, `include`, `if`, `for`" + ` and the rest.
- Times have a unit: ` + "`500ms`, `30s`, `2h`" + `; a bare number is seconds. Sizes: ` + "`8`, `64K`, `1M`" + `.

`

func optionsCommand(c *client) *cobra.Command {
	var markdown bool
	cmd := &cobra.Command{
		Use: "options [GROUP | NAME | WORD ...]", Short: "Every option of the ini, with what it takes",
		Long: `Every option of the ini, with what it takes; those of a group, the one of a
name, or those that all the words are found in. Options of uWSGI that cohort has
not come too, with what to do instead.

The groups are:
  ` + strings.Join(config.Groups(), "\n  "),
		ValidArgs: config.Groups(),
		RunE: func(cmd *cobra.Command, args []string) error {
			if markdown {
				fmt.Fprint(cmd.OutOrStdout(), optionsIntro)
				config.Markdown(cmd.OutOrStdout())
				return nil
			}
			found := config.Search(args...)
			if len(found) == 0 {
				return usageError{fmt.Errorf("no option has to do with %s: %s lists them all", strings.Join(args, " and "), cmd.CommandPath())}
			}
			if c.json {
				return c.show(cmd, found, nil)
			}
			config.Help(cmd.OutOrStdout(), found)
			return nil
		},
	}
	cmd.Flags().BoolVar(&markdown, "markdown", false, "as docs/options.md")
	return cmd
}
