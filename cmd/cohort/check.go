package main

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/procsetup"
	"github.com/cohortd/cohort/internal/upgrade"
	"github.com/cohortd/cohort/node"
)

// configErrors lists all errors in a configuration. Each is one line that starts with its location.
type mistakes struct {
	file string
	all  []string
}

func newMistakes(file string, errs ...error) error {
	m := mistakes{file: file}
	for _, err := range errs {
		m.all = append(m.all, apart(err)...)
	}
	return usageError{m}
}

func (m mistakes) Error() string {
	return fmt.Sprintf("%s\n%s: %s", strings.Join(m.all, "\n"), m.file, counted(len(m.all), "error"))
}

// flattenErrors splits joined errors into their messages, each on one line.
func apart(err error) []string {
	joined, ok := err.(interface{ Unwrap() []error }) //nolint:errorlint // an error wrapped with %w is a single message
	if !ok {
		return []string{strings.ReplaceAll(strings.TrimSpace(err.Error()), "\n", "; ")}
	}
	var out []string
	for _, e := range joined.Unwrap() {
		out = append(out, apart(e)...)
	}
	return out
}

// checkReport is the result of "cohort check".
type report struct {
	OK       bool     `json:"ok"`
	Mistakes []string `json:"errors"`  // "file:line: text"
	Notices  []string `json:"notices"` // same format; options that are accepted but ignored or risky
	Summary  []string `json:"summary"` // what the node would do; empty if it would not start

	upgrade.ConfigProbe // settings that an in-place upgrade must not change
}

func checkCommand(c *client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "check FILE.ini [--option value ...]",
		Short: "Validate a configuration without starting a node",
		Long: `Loads a configuration as "cohort run" would. Prints all errors with their file
and line, notices about options that are ignored, and a summary of what the node
would do.

Exits with code 0 if the node would start, and 2 otherwise. For JSON output, put
--json before or after the file.`,
		DisableFlagParsing: true,
		ValidArgsFunction:  iniFiles,
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.read(cmd, args, func(args []string, cfg *config.Config, wrong error) error {
				file := fileOf(args)
				r, err := examine(file, cfg, wrong)
				return errors.Join(c.showReport(cmd, file, r), err)
			})
		},
	}
	cmd.SetHelpTemplate(iniHelp)
	return cmd
}

// checkConfig validates cfg. It compiles the routing rules even if loading failed, so that all errors are reported at
// once.
func examine(file string, cfg *config.Config, wrong error) (report, error) {
	r := report{
		Mistakes: []string{}, Notices: append([]string{}, cfg.Notices...), Summary: []string{},
		ConfigProbe: upgrade.NewConfigProbe(cfg),
	}
	asNext := os.Getenv(upgrade.ProbeEnv) != ""
	if err := procsetup.Chdir(cfg); asNext && err != nil { // outside an upgrade probe, loading has already reported a missing directory
		wrong = errors.Join(wrong, err)
	}
	if !asNext && wrong == nil {
		wrong = procsetup.CheckAsOwner(cfg)
	}
	notices, err := node.Check(cfg)
	if asNext {
		r.Texts, err = cfg.Texts, errors.Join(err, procsetup.CheckReload(cfg))
	}
	r.Notices = append(r.Notices, notices...)
	if wrong == nil && err == nil {
		r.OK, r.Summary = true, cfg.Summary()
		return r, nil
	}
	var all []string
	for _, e := range []error{wrong, err} {
		var m mistakes
		switch {
		case errors.As(e, &m):
			all = append(all, m.all...)
		case e != nil:
			all = append(all, apart(e)...)
		}
	}
	slices.SortStableFunc(all, func(a, b string) int { return lineOf(file, a) - lineOf(file, b) })
	r.Mistakes = all
	return r, usageError{mistakes{file, all}}
}

// errorLine returns the line number of an error message in file. It returns math.MaxInt for other locations, so that
// they sort last.
func lineOf(file, mistake string) int {
	behind, here := strings.CutPrefix(mistake, file+":")
	number, _, _ := strings.Cut(behind, ":")
	if n, err := strconv.Atoi(number); err == nil && here {
		return n
	}
	return math.MaxInt
}

// showReport prints the notices and the summary. Errors go to stderr separately, and appear here only with --json.
func (c *client) showReport(cmd *cobra.Command, file string, r report) error {
	return c.show(cmd, r, func(w io.Writer) {
		for _, n := range r.Notices {
			fmt.Fprintln(w, "notice:", n)
		}
		for _, line := range r.Summary {
			fmt.Fprintln(w, line)
		}
		if r.OK {
			fmt.Fprintf(w, "%s: no errors, %s\n", file, counted(len(r.Notices), "notice"))
		}
	})
}
