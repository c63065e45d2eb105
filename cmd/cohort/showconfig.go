package main

import (
	"errors"
	"io"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/upgrade"
)

func showConfigCommand(c *client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "show-config FILE [--option value ...]",
		Short: "The options that take effect, each with the place it comes from",
		Long: `Reads files and options as "cohort run" would, and prints the options that take
effect when all is included, chosen and expanded: an ini, with the place above
each where it was written. Secrets are hidden. Mistakes are told too, and the
exit code is 2 then. With --json before or behind the file it prints the same
for programs.`,
		DisableFlagParsing: true,
		ValidArgsFunction:  iniFiles,
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.read(cmd, args, func(_ []string, cfg *config.Config, wrong error) error {
				options := append([]config.Setting{}, cfg.Options...)
				return errors.Join(c.show(cmd, options, func(w io.Writer) { cfg.WriteOptions(w, false) }), wrong)
			})
		},
	}
	cmd.SetHelpTemplate(iniHelp)
	return cmd
}

// withConfig loads the configuration as "cohort run" would, and calls do with it and any errors in it.
func (c *client) read(cmd *cobra.Command, args []string, do func(args []string, cfg *config.Config, wrong error) error) error {
	if wantsHelp(args) {
		return cmd.Help()
	}
	args = c.takeJSON(args)
	var again map[string][]byte
	if os.Getenv(upgrade.ProbeEnv) != "" {
		again = map[string][]byte{}
	}
	cfg, err := load(cmd, args, again)
	if cfg == nil {
		return err
	}
	return do(args, cfg, err)
}

// takeJSONFlag handles and removes --json for subcommands that disable cobra's flag parsing. In those, a JSON
// configuration file must be given with --include instead.
func (c *client) takeJSON(args []string) []string {
	if i := slices.Index(args, "--json"); i >= 0 {
		c.json = true
		return slices.Delete(slices.Clone(args), i, i+1)
	}
	return args
}
