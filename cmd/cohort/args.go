package main

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cohortd/cohort/internal/config"
)

// commandGroup configures cmd as a container for subcommands. Without arguments it prints help. An unknown subcommand
// is a usage error, with a suggestion if one is similar.
func commandGroup(cmd *cobra.Command) *cobra.Command {
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return nil
		}
		cmd.SuggestionsMinimumDistance = 2
		text := fmt.Sprintf("unknown command \"%s %s\"", cmd.CommandPath(), args[0])
		meansRun := args[0] == "start" || args[0] == "serve" || isConfigFileName(args[0])
		if meansRun && !cmd.HasParent() {
			return usageError{fmt.Errorf("%s; %s", text, runAdvice)}
		}
		if like := cmd.SuggestionsFor(args[0]); len(like) > 0 {
			return usageError{fmt.Errorf("%s: did you mean %s?", text, strings.Join(like, " or "))}
		}
		return usageError{fmt.Errorf("%s; see %s --help%s", text, cmd.CommandPath(), boolFlagAdvice(args[:1]))}
	}

	cmd.RunE = func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
	return cmd
}

// runAdvice is for a command line that was probably meant to start a node.
const runAdvice = "to start a node, use cohort run FILE.ini [--option value ...]"

// isConfigFileName reports whether arg has the form FILE or FILE:SECTION, with the extension of a configuration file.
func isConfigFileName(arg string) bool {
	file, _, _ := strings.Cut(arg, ":")
	return slices.Contains([]string{".ini", ".yaml", ".yml", ".json", ".xml"}, filepath.Ext(file))
}

// flagError adds advice to an error in the flags of cmd.
func flagError(cmd *cobra.Command, err error) error {
	unknown, isUnknown := errors.AsType[*pflag.NotExistError](err)
	if isUnknown && !cmd.HasParent() && isNodeOption(unknown.GetSpecifiedName()) {
		return usageError{fmt.Errorf("%w; %s", err, runAdvice)}
	}
	return usageError{fmt.Errorf("%w; see %s --help", err, cmd.CommandPath())}
}

func isNodeOption(name string) bool {
	return slices.ContainsFunc(config.Options(), func(o config.Option) bool { return o.Name == name || slices.Contains(o.Aliases, name) })
}

// exactArgs requires n positional arguments. Its error shows the usage line.
func exactArgs(n int) cobra.PositionalArgs { return rangeArgs(n, n) }

func rangeArgs(minArgs, maxArgs int) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) < minArgs || len(args) > maxArgs {
			return usageError{fmt.Errorf("usage: %s%s", cmd.UseLine(), boolFlagAdvice(args[min(len(args), maxArgs):]))}
		}
		return nil
	}
}

// boolFlagAdvice returns advice if a surplus argument looks like the value of a boolean flag. A subcommand's flags do not
// consume such a value, because it can also be an argument, as in "cohort cache set KEY --json true".
func boolFlagAdvice(surplus []string) string {
	if i := slices.IndexFunc(surplus, isBoolLiteral); i >= 0 {
		return "; to give a boolean flag a value, write --flag=" + surplus[i]
	}
	return ""
}

func isBoolLiteral(s string) bool { return s == "true" || s == "false" }

// escapeNegativeNumbers moves the positional arguments after "--" if args contains a negative number, which cobra would
// otherwise parse as a flag.
func escapeNegativeNumbers(root *cobra.Command, args []string) []string {
	verb, _, err := root.Find(args)
	first := slices.IndexFunc(args, isNegative)
	if err != nil || verb.DisableFlagParsing || first < 0 || slices.Contains(args[:first], "--") {
		return args
	}

	var flags, rest []string
	for i := 0; i < len(args); i++ {
		a := args[i]
		switch {
		case a == "--":
			rest = append(rest, args[i+1:]...)
			i = len(args)
		case a == "-" || !strings.HasPrefix(a, "-") || isNegative(a):
			rest = append(rest, a)
		default:
			flags = append(flags, a)
			f := verb.Flag(strings.TrimLeft(a, "-"))
			if len(a) == 2 {
				f = verb.Flags().ShorthandLookup(a[1:])
			}
			if f != nil && f.NoOptDefVal == "" && i+1 < len(args) {
				i++
				flags = append(flags, args[i])
			}
		}
	}

	path := min(strings.Count(verb.CommandPath(), " "), len(rest)) // number of words in the subcommand's name
	return slices.Concat(rest[:path], flags, []string{"--"}, rest[path:])
}

func isNegative(s string) bool {
	_, err := strconv.ParseInt(s, 10, 64)
	return err == nil && strings.HasPrefix(s, "-")
}
