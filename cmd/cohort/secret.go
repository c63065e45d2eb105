package main

import (
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/internal/cluster"
)

func secretCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "secret", Short: "Generate a cluster secret", Args: exactArgs(0),
		Long: `Prints a cluster secret of 256 random bits. Store the same secret on every node,
and set cluster-secret-file = FILE. If the output is a file, the command removes
the permissions of all users but its owner and its group.`,
		Example: "  cohort secret > FILE",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := hideFromOthers(os.Stdout); err != nil {
				fmt.Fprintln(cmd.ErrOrStderr(), "warning: other users can access the file:", err)
			}

			secret := cluster.NewSecret()
			return c.show(cmd, map[string]string{"secret": secret}, func(w io.Writer) { fmt.Fprintln(w, secret) })
		},
	}
}

// hideFromOthers removes the permissions of other users from file, if it is a regular file.
func hideFromOthers(file *os.File) error {
	info, err := file.Stat()
	if err != nil || !info.Mode().IsRegular() || info.Mode()&0o007 == 0 {
		return err
	}
	return file.Chmod(info.Mode() &^ 0o007)
}
