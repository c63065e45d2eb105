package main

import (
	"fmt"
	"io"
	"os"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/api"
)

// cacheKeyCommands lists the subcommands that operate on one key, with the argument that follows the key and the help
// text.
var cacheKeyCommands = []struct{ name, argument, short string }{
	{"get", "", "Print an item; exit with code 1 if the key does not exist"},
	{"exists", "", "Exit with code 0 if the key exists, and 1 otherwise"},
	{"set", "[VALUE]", "Store a value if the key does not exist"},
	{"update", "[VALUE]", "Store a value, overwriting any existing item"},
	{"num", "N", "Store a number, overwriting any existing item"},
	{"inc", "[N]", "Add N (default 1) and print the result"},
	{"dec", "[N]", "Subtract N (default 1)"},
	{"mul", "[N]", "Multiply by N (default 2)"},
	{"div", "[N]", "Divide by N (default 2), truncating; division by 0 gives 0"},
	{"del", "", "Remove an item"},
}

// maxValueBytes limits how much of a value file is read. It exceeds the largest cache value, so an oversized value is
// rejected instead of truncated.
const maxValueBytes = 1<<20 + 1

// cacheOptions holds a cache operation and the flags that affect its input and output.
type cacheOptions struct {
	api.CacheRequest
	from string // file to read the value from
	raw  bool   // print the exact value, without a trailing newline
}

func (c *cli) cacheCommand() *cobra.Command {
	var opts cacheOptions
	cmd := commandGroup(&cobra.Command{
		Use: "cache", Short: "Read and modify caches and cluster-wide counters",
		Long: `Reads and modifies caches. Arithmetic is atomic and applied in the same order on
all nodes, so counters are exact across the cluster. Numbers are signed 64-bit
integers. Negative numbers need no escaping: cohort cache inc balance -5`,
	})

	cmd.PersistentFlags().StringVar(&opts.Cache, "name", "", "name of the `cache` (default: the first one configured)")
	cmd.PersistentFlags().DurationVar(&opts.Expires, "expires", 0, "TTL of a new or overwritten item, such as 30s (default: no expiry)")
	for _, v := range cacheKeyCommands {
		minArgs := 1
		maxArgs := 1
		use := v.name + " KEY"
		if v.argument != "" {
			maxArgs = 2
			use += " " + v.argument
		}

		if v.argument == "N" {
			minArgs = 2
		}

		verb := &cobra.Command{
			Use: use, Short: v.short, Args: rangeArgs(minArgs, maxArgs),
			RunE: func(cmd *cobra.Command, args []string) error { return c.runCacheOp(cmd, opts, v.name, args) },
		}

		switch v.name {
		case "get":
			verb.Flags().BoolVar(&opts.raw, "raw", false,
				"print the exact value, without a trailing newline; control characters are escaped only on a terminal")
			fallthrough
		case "exists":
			verb.Flags().BoolVar(&opts.Local, "local", false, "read this node's copy, which may be stale")
		case "set", "update":
			verb.Flags().StringVar(&opts.from, "from", "", "read the value from `file` (- for standard input)")
			_ = verb.MarkFlagFilename("from") // fails only for an unknown flag
		}
		cmd.AddCommand(verb)
	}

	cmd.AddCommand(
		&cobra.Command{
			Use: "clear", Short: "Remove all items from the cache", Args: exactArgs(0),
			RunE: func(cmd *cobra.Command, _ []string) error { return c.runCacheOp(cmd, opts, "clear", nil) },
		},
		&cobra.Command{
			Use: "list", Short: "List the caches and their sizes", Args: exactArgs(0),
			RunE: func(cmd *cobra.Command, _ []string) error {
				_, err := c.showStatus(cmd, func(s api.Status) any { return s.Caches }, func(w io.Writer, s api.Status) {
					if len(s.Caches) == 0 {
						fmt.Fprintln(w, "no caches are configured; add one with cache2 = name=NAME,items=1000")
					}
					printCaches(w, s)
				})
				return err
			},
		})
	return cmd
}

func (c *cli) runCacheOp(cmd *cobra.Command, opts cacheOptions, verb string, args []string) (err error) {
	opts.Verb = verb
	if len(args) > 0 {
		opts.Key = args[0]
	}

	if verb == "set" || verb == "update" {
		opts.Value, err = opts.readValue(cmd, args[1:])
		if err != nil {
			return err
		}
	} else if len(args) == 2 {
		n, err := strconv.ParseInt(args[1], 10, 64)
		if err != nil {
			return usageError{fmt.Errorf("%q is not a 64-bit integer", args[1])}
		}
		opts.Amount = &n
	}

	node, err := c.dial()
	if err != nil {
		return err
	}

	response, err := node.Cache(cmd.Context(), opts.CacheRequest)
	if err != nil {
		return err
	}

	if (verb == "get" || verb == "exists") && !response.Found {
		if c.json {
			if err := c.show(cmd, response, nil); err != nil {
				return err
			}
		}
		return &api.Error{Kind: api.NotFound, Message: fmt.Sprintf("no item %q", opts.Key)}
	}
	return c.showItem(cmd, opts, response)
}

// readValue returns the value to store, from the argument or from the --from file.
func (o *cacheOptions) readValue(cmd *cobra.Command, args []string) ([]byte, error) {
	switch {
	case (o.from != "") == (len(args) == 1):
		return nil, usageError{fmt.Errorf("specify either VALUE or --from FILE; usage: %s", cmd.UseLine())}
	case o.from == "":
		return []byte(args[0]), nil
	}

	in := cmd.InOrStdin()
	if o.from != "-" {
		f, err := os.Open(o.from)
		if err != nil {
			return nil, usageError{err}
		}
		defer f.Close()
		in = f
	}

	b, err := io.ReadAll(io.LimitReader(in, maxValueBytes))
	if err != nil {
		return nil, fmt.Errorf("read value: %w", err)
	}
	return b, nil
}

func (c *cli) showItem(cmd *cobra.Command, opts cacheOptions, response api.CacheResponse) error {
	out := cmd.OutOrStdout()
	switch {
	case c.json:
		return c.show(cmd, response, nil)
	case opts.Verb == "exists":
		return nil
	case response.Number != nil:
		response.Value = strconv.AppendInt(nil, *response.Number, 10)
	case opts.Verb != "get":
		return nil
	}

	if opts.raw {
		out = dataOutput(out)
	} else {
		response.Value = append(response.Value, '\n')
	}
	_, err := out.Write(response.Value) // bypass tabwriter to preserve tabs and spaces
	return err
}
