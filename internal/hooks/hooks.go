// Package hooks does what an ini asks for at points of a node's life: uWSGI's hooks and its exec options.
//
// Steps are done one after the other by the caller of Run. The first one that fails ends them.
package hooks

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cohortd/cohort/daemons"
)

// Step is one thing to do.
type Step struct {
	Option string // that asked for it, for messages
	Where  string // file:line
	Do     string // a name of the menu
	Args   string
}

// Plan is what is done when.
type Plan struct {
	Asap    []Step // before anything else
	AsRoot  []Step // before the rights of root are given away
	AsUser  []Step // after that
	PreApp  []Step // before any daemon is started
	PostApp []Step // when those of no legion have been, before clients are let in
	Serving []Step // when clients are
	Exit    []Step // when the last request is answered and all daemons are gone
	Touch   []Touch

	SkipExit  bool          // without Exit
	ExitLimit time.Duration // for each command of Exit
	Patience  time.Duration // of wait_for_file and its kin; 0: a minute
}

// Touch is a step for a file that is touched.
type Touch struct {
	File string
	Step Step
}

// Moves are the steps at the start that change the directory, which a later program of the same process does again.
func (p Plan) Moves() Plan {
	moves := func(steps []Step) []Step {
		return slices.DeleteFunc(slices.Clone(steps), func(s Step) bool { return s.Do != "cd" && s.Do != "chdir" })
	}
	return Plan{Asap: moves(p.Asap), AsRoot: moves(p.AsRoot), AsUser: moves(p.AsUser)}
}

// Doer does steps.
type Doer struct {
	Run      func(context.Context, daemons.Job) daemons.Outcome
	Log      *slog.Logger
	Limit    time.Duration                 // for each command; 0: none
	Env      []string                      // of commands, added
	Patience time.Duration                 // of wait_for_file and its kin; 0: a minute
	Alarm    func(name, text string) error // raises one; nil before there is a node
}

// actionHandler does one kind of step. check refuses what it could not do.
type actionHandler struct {
	checkArgs  func(args string) error
	run        func(ctx context.Context, d Doer, s Step) error
	checkPhase func(phase string) error // refuses points of a node's life; nil: none
}

// handlers is every handler a hook can name.
var handlers = map[string]actionHandler{
	"exec":         {requireArgs, runCommand, nil},
	"safeexec":     {requireArgs, runCommandIgnoringFailure, nil},
	"print":        {acceptAnyArgs, logText, nil},
	"log":          {acceptAnyArgs, logText, nil},
	"write":        {requireTwoArgs, writeFileAction(os.O_TRUNC, ""), nil},
	"writen":       {requireTwoArgs, writeFileAction(os.O_TRUNC, "\n"), nil},
	"append":       {requireTwoArgs, writeFileAction(os.O_APPEND, ""), nil},
	"appendn":      {requireArgs, writeFileAction(os.O_APPEND, "\n"), nil},
	"create":       {requireArgs, fileAction(createFile), nil},
	"creat":        {requireArgs, fileAction(createFile), nil},
	"writefifo":    {requireTwoArgs, writeFIFO, nil},
	"spinningfifo": {requireTwoArgs, writeFIFOWhenOpen, nil},
	"unlink":       {requireArgs, fileAction(os.Remove), nil},
	"mkdir":        {requireArgs, fileAction(func(name string) error { return os.Mkdir(name, 0o777) }), nil},
	"chmod":        {checkChmodArgs, changeMode, nil},
	"putenv":       {checkPutenvArgs, setVariable, nil},
	"cd":           {requireArgs, fileAction(os.Chdir), requireEarlyPhase},
	"chdir":        {requireArgs, fileAction(os.Chdir), requireEarlyPhase},
	"exit":         {checkExitCode, exitNode, rejectExitPhase},
	"alarm":        {requireTwoArgs, raiseAlarm, requireRunningNode},
	"http":         {checkURL, httpGet, nil},
	"https":        {checkURL, httpGet, nil},

	"wait_for_fs":         {requireArgs, waitAction(exists), nil},
	"wait_for_file":       {requireArgs, waitAction(isFile), nil},
	"wait_for_dir":        {requireArgs, waitAction(isDir), nil},
	"wait_for_mountpoint": {requireArgs, waitAction(isMountPoint), nil},
	"wait_for_socket":     {requireArgs, waitAction(acceptsConnections), nil},
	"wait_for_interface":  {requireArgs, waitAction(isInterfaceUp), nil},
}

// Check says what is wrong with a step.
func (s Step) Check() error {
	h, ok := handlers[s.Do]
	if !ok {
		return errors.New("no hook can do that: there are " + strings.Join(Handlers(), ", "))
	}
	if h.checkPhase != nil {
		if err := h.checkPhase(strings.TrimPrefix(s.Option, "hook-")); err != nil {
			return err
		}
	}
	return h.checkArgs(s.Args)
}

// Handlers are the names of the menu.
func Handlers() []string { return slices.Sorted(maps.Keys(handlers)) }

// requireEarlyPhase is for what changes the process under everybody.
func requireEarlyPhase(phase string) error {
	if !isEarlyPhase(phase) {
		return errors.New("the node runs by then: only hook-asap, hook-as-root and hook-as-user can do that")
	}
	return nil
}

func requireRunningNode(phase string) error {
	if isEarlyPhase(phase) {
		return errors.New("there are no alarms yet: hook-pre-app is the first that can do that")
	}
	return nil
}

func rejectExitPhase(phase string) error {
	if phase == "as-user-atexit" {
		return errors.New("the node ends already")
	}
	return nil
}

func isEarlyPhase(phase string) bool {
	return phase == "asap" || phase == "as-root" || phase == "as-user"
}

func acceptAnyArgs(string) error { return nil }

func requireArgs(args string) error {
	if strings.TrimSpace(args) == "" {
		return errors.New("nothing stands behind the colon")
	}
	return nil
}

func requireTwoArgs(args string) error {
	if _, _, found := strings.Cut(args, " "); !found {
		return errors.New("it wants FILE TEXT")
	}
	return nil
}

func checkChmodArgs(args string) error {
	_, _, err := parseChmodArgs(args)
	return err
}

func checkPutenvArgs(args string) error {
	if name, _, found := strings.Cut(args, "="); !found || name == "" {
		return errors.New("it wants NAME=VALUE")
	}
	return nil
}

// Do does the steps in their order. The error names the one that failed, and those behind it are not done.
func (d Doer) Do(ctx context.Context, steps []Step) error {
	for _, s := range steps {
		if err := handlers[s.Do].run(ctx, d, s); err != nil {
			return fmt.Errorf("%s: %s = %s: %w", s.Where, s.Option, s.configText(), err)
		}
	}
	return nil
}

// configText is what the ini says.
func (s Step) configText() string {
	if strings.HasPrefix(s.Option, "hook-") {
		return s.Do + ":" + s.Args
	}
	return s.Args
}

func runCommand(ctx context.Context, d Doer, s Step) error {
	o := d.Run(ctx, daemons.Job{Name: s.Option, Command: s.Args, Limit: d.Limit, Env: d.Env})
	if o.Code == 0 && o.Err == nil && !o.Limited {
		return nil
	}
	if errors.Is(o.Err, daemons.ErrNotBegun) {
		return o.Err // the caller leaves it to the next program
	}
	if len(o.Tail) > 0 {
		return fmt.Errorf("%v; it said: %s", o, o.Tail[len(o.Tail)-1])
	}
	return errors.New(o.String())
}

func runCommandIgnoringFailure(ctx context.Context, d Doer, s Step) error {
	err := runCommand(ctx, d, s)
	if errors.Is(err, daemons.ErrNotBegun) {
		return err
	}
	if err != nil {
		d.Log.Warn("command failed, which safeexec allows", "option", s.Option, "where", s.Where, "err", err)
	}
	return ctx.Err()
}

func logText(_ context.Context, d Doer, s Step) error {
	d.Log.Info("hook", "option", s.Option, "text", s.Args)
	return nil
}

// writeFileAction writes the text behind the first space, and an end, to a file that it makes if there is none.
func writeFileAction(flag int, suffix string) func(context.Context, Doer, Step) error {
	return func(_ context.Context, _ Doer, s Step) error {
		name, text, _ := strings.Cut(s.Args, " ")
		return withFileTimeout(func() error { return writeText(name, text+suffix, os.O_WRONLY|os.O_CREATE|flag) })
	}
}

// withFileTimeout does something with a file. One on a server that is gone, or a pipe that nobody reads, keeps neither the node nor
// its end: what is done then is left behind.
func withFileTimeout(do func() error) error {
	done := make(chan error, 1)
	go func() { done <- do() }()
	select {
	case err := <-done:
		return err
	case <-time.After(fileTimeout):
		return fmt.Errorf("it has taken %v: does its file system answer, and who reads it if it is a pipe?", fileTimeout)
	}
}

// writeFIFO does not wait for a reader: without one it does nothing.
func writeFIFO(_ context.Context, _ Doer, s Step) error {
	name, text, _ := strings.Cut(s.Args, " ")
	err := writeText(name, text, os.O_WRONLY|syscall.O_NONBLOCK)
	if errors.Is(err, syscall.ENXIO) {
		return nil
	}
	return err
}

func writeText(name, text string, flag int) error {
	f, err := os.OpenFile(name, flag, 0o666)
	if err != nil {
		return err
	}
	f.SetWriteDeadline(time.Now().Add(pipeWriteTimeout)) //nolint:errcheck // only pipes have one, whose readers may not read
	_, err = f.WriteString(text)
	return errors.Join(err, f.Close())
}

func createFile(name string) error { return writeText(name, "", os.O_WRONLY|os.O_CREATE|os.O_TRUNC) }

func fileAction(do func(name string) error) func(context.Context, Doer, Step) error {
	return func(_ context.Context, _ Doer, s Step) error {
		return withFileTimeout(func() error { return do(s.Args) })
	}
}

func changeMode(_ context.Context, _ Doer, s Step) error {
	name, mode, err := parseChmodArgs(s.Args)
	if err != nil {
		return err
	}
	return withFileTimeout(func() error { return os.Chmod(name, mode) })
}

func parseChmodArgs(args string) (name string, mode os.FileMode, err error) {
	name, digits, _ := strings.Cut(args, " ")
	n, err := strconv.ParseUint(strings.TrimSpace(digits), 8, 32)
	if err != nil || n > 0o777 {
		return "", 0, errors.New("it wants FILE MODE, such as 640")
	}
	return name, os.FileMode(n), nil
}

func setVariable(_ context.Context, _ Doer, s Step) error {
	name, value, _ := strings.Cut(s.Args, "=")
	return os.Setenv(name, value)
}
