package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/procsetup"
	"github.com/cohortd/cohort/internal/upgrade"
	"github.com/cohortd/cohort/node"
)

// iniHelp is the help of verbs whose flags are the options of the ini.
const iniHelp = "{{.Long}}\n\nUsage:\n  {{.UseLine}}\n"

func runCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "run FILE.ini [FILE ...] [--option value ...]",
		Short: "Run one node",
		Long: `Runs one node until it is told to stop. The options are the ini's own, in the
order they are given, after those of the file:
  cohort run node.ini --node n1 --http-socket :8080
A file may be an ini, or .yaml, .json or .xml; --ini FILE stands for one too,
and FILE:SECTION for a section of it.

SIGTERM or SIGINT hands over what this node leads, stops its daemons and ends
with 0; a second one ends it at once. SIGHUP reads the ini again, and nothing
stops by it. What happens is logged on the standard error, in more detail with
--log-debug.

All options, with what they take:  cohort options
What a file would do:              cohort check FILE.ini
What it comes to:                  cohort show-config FILE.ini`,
		DisableFlagParsing: true, // order and repetition matter to options, and they are not cobra's
		ValidArgsFunction:  iniFiles,
		RunE: func(cmd *cobra.Command, args []string) error {
			if wantsHelp(args) {
				return cmd.Help()
			}
			return runNode(cmd, args)
		},
	}
	cmd.SetHelpTemplate(iniHelp)
	return cmd
}

// runNode is the whole life of a node, or of one program of it.
func runNode(cmd *cobra.Command, args []string) error {
	left := upgrade.Inherit() // first of all: it may be about files that nobody else must get
	manager, asked := findService(), cmd.Context().Value(wishesKey{}).(wishes)
	var checked map[string][]byte      // the files of the ini, which somebody may have changed since
	if left != nil && left.Boot != 0 { // else nothing could be read, and this is a new start
		checked = map[string][]byte{} // earlier versions leave none
		maps.Copy(checked, left.Texts)
		for _, s := range left.Wishes {
			asked.leave(s)
		}
	}
	cfg, err := load(cmd, args, checked)
	if err != nil {
		return err
	}
	if left == nil { // before a pidfile or a pipe is taken from the node that runs
		if err := cluster.InUse(cfg.Data); err != nil {
			return err
		}
	}
	log, err := openLogs(cfg, left != nil)
	defer log.flush()
	if err != nil {
		return err
	}
	for _, n := range cfg.Notices {
		log.Info("notice", "text", n)
	}
	settled, pids, err := settle(cmd.Context(), cfg, left != nil, log)
	defer pids.remove()
	if err != nil {
		return err
	}
	pipe, err := openFIFO(cfg.Process.FIFO, left != nil, log)
	defer pipe.remove()
	if err != nil {
		return err
	}
	n, err := node.New(cfg, node.Deps{
		Log: log.Logger, Requests: log.requests, Reopen: log.reopen, Rotate: log.rotate,
		Version: versionText(), Args: args, Handoff: left, Process: settled,
	})
	if err != nil {
		return newMistakes(fileOf(args), err)
	}
	defer runtime.KeepAlive(ballast())
	err = serve(cmd.Context(), n, manager, asked, pipe, log, func() { log.Info("node ready", "node", cfg.Node, "http", n.HTTP()) })
	var next *upgrade.Handoff
	if !errors.As(err, &next) {
		return err
	}
	// What asks this process to end must not be lost while it becomes another program.
	next.Ending = cmd.Context().Value(endingsKey{}).(*endings).leave() || next.Ending
	manager.reloading()
	settled.Restore()
	manager.back()
	log.flush()
	next.Wishes = asked.hearNoMore()
	return next.Exec() // comes back only if nothing else can be done
}

// settle makes this process who and where it is to be, with the files that belong to either.
func settle(ctx context.Context, cfg *config.Config, resumed bool, log *logs) (s procsetup.State, pids pidFiles, err error) {
	if err = pids.write(cfg.Process.PIDFile, resumed, log); err != nil {
		return s, pids, err
	}
	if s, err = procsetup.Apply(ctx, cfg, resumed, log.Logger); err != nil {
		return s, pids, err
	}
	if err = log.settle(); err == nil {
		err = pids.write(cfg.Process.SecondPID, resumed, log)
	}
	return s, pids, err
}

// serve is the node's Run. Once it is up, it does what signals and the pipe ask of it, and its service manager hears how it is.
func serve(ctx context.Context, n *node.Node, manager service, asked wishes, pipe *fifo, log *logs, up func()) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	living, end := context.WithCancel(ctx)
	defer end()
	defer context.AfterFunc(ctx, func() { manager.tell("STOPPING=1") })()
	return n.Run(ctx, func() {
		up()
		manager.tell("READY=1")
		wg.Go(func() { manager.attend(living, n.Ask, log) })
		wg.Go(func() { asked.obey(living, n, manager, log) })
		wg.Go(func() { pipe.heed(living, asked) })
	})
}

// ballast is memory that is never touched, and so never there. A node keeps little, which the collector would look through
// again each time a few megabytes of requests have come and gone; it takes its pace from all that is kept.
func ballast() []byte { return make([]byte, 32<<20) }

func iniFiles(*cobra.Command, []string, string) ([]cobra.Completion, cobra.ShellCompDirective) {
	return []cobra.Completion{"ini", "yaml", "yml", "json", "xml"}, cobra.ShellCompDirectiveFilterFileExt
}

// wantsHelp is for verbs whose flags are not cobra's. No option of the ini is called help.
func wantsHelp(args []string) bool {
	return slices.Contains(args, "--help") || len(args) == 1 && (args[0] == "-h" || args[0] == "help")
}

func load(cmd *cobra.Command, args []string, texts map[string][]byte) (*config.Config, error) {
	if len(args) == 0 || strings.HasPrefix(args[0], "-") && !config.NamesFile(args) {
		return nil, usageError{fmt.Errorf("which file? The form is: %s", cmd.UseLine())}
	}
	path, rest := "", args
	if !strings.HasPrefix(args[0], "--") {
		path, rest = args[0], args[1:]
	}
	cfg, err := config.LoadAgain(path, rest, os.LookupEnv, texts)
	if err != nil {
		return cfg, newMistakes(fileOf(args), err)
	}
	return cfg, nil
}

// fileOf is what to call the configuration that the words of a verb give.
func fileOf(args []string) string {
	if strings.HasPrefix(args[0], "--") {
		return "command line"
	}
	return args[0]
}

// newLog writes the node's log: one line an event, for people, or for programs with log-json.
func newLog(w io.Writer, cfg *config.Config) *slog.Logger {
	opts := &slog.HandlerOptions{Level: slog.LevelInfo}
	if cfg.LogDebug {
		opts.Level = slog.LevelDebug
	}
	if cfg.LogJSON {
		return slog.New(slog.NewJSONHandler(w, opts))
	}
	return slog.New(slog.NewTextHandler(w, opts))
}

func secretCommand(c *client) *cobra.Command {
	return &cobra.Command{
		Use: "secret", Short: "Make a cluster secret", Args: exactly(0),
		Long: `Makes a cluster secret of 256 random bits. Put it into a file that only cohort's
user can read, the same one on every node, and name it in the ini:
cluster-secret-file = FILE

  (umask 077; cohort secret > FILE)`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			secret := cluster.NewSecret()
			return c.show(cmd, map[string]string{"secret": secret}, func(w io.Writer) { fmt.Fprintln(w, secret) })
		},
	}
}
