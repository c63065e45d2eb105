package main

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

func TestHelpListsSwitchesWithoutValue(t *testing.T) {
	var all strings.Builder
	var printHelp func(cmd *cobra.Command)
	printHelp = func(cmd *cobra.Command) {
		cmd.InitDefaultHelpFlag()
		cmd.SetOut(&all)
		if err := cmd.Help(); err != nil {
			t.Errorf("%s: %v", cmd.CommandPath(), err)
		}
		for _, sub := range cmd.Commands() {
			printHelp(sub)
		}
	}
	printHelp(newRootCommand())

	for line := range strings.Lines(all.String()) {
		if strings.Contains(line, "true|false") || strings.Contains(line, "(default false)") {
			t.Errorf("a switch is listed with a value: %s", line)
		}
	}
	for _, want := range []string{"--json  ", "--log-debug  ", "-h, --help  ", "--data directory  "} {
		if !strings.Contains(all.String(), want) {
			t.Errorf("no help text has %q", want)
		}
	}
}
