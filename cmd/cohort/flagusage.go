package main

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

func init() { cobra.AddTemplateFunc("flagUsages", flagUsages) }

// flagUsages returns the help for flags, wrapped at width columns. It lists a switch by its name alone.
func flagUsages(width int, flags *pflag.FlagSet) string {
	listed := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.VisitAll(func(f *pflag.Flag) {
		shown := *f
		if f.Value.Type() == "bool" {
			shown.Value = struct{ pflag.Value }{f.Value} // hides IsBoolFlag, for which pflag appends "[=true|false]"
		}
		listed.AddFlag(&shown)
	})
	return listed.FlagUsagesWrapped(width)
}
