package main

import (
	"io"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/internal/gateway/pyclient"
)

func pythonModuleCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "python-module", Short: "Print the Python module for caches and limits", Args: exactArgs(0),
		Long: `Prints a Python module with uWSGI's cache functions, i_am_the_lord and limit.
It needs only the standard library. Applications that cohort starts from module
or wsgi-file already have it, as "import uwsgi".`,
		Example: "  cohort python-module > cohort.py",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if c.json {
				return c.show(cmd, map[string]string{"source": pyclient.Source}, nil)
			}
			_, err := io.WriteString(cmd.OutOrStdout(), pyclient.Source)
			return err
		},
	}
}
