// Package hooks runs the actions configured for the phases of a node's lifecycle: uWSGI's hook-* and exec-* options.
//
// Steps run sequentially in the caller's goroutine, and stop at the first failure.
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
	"github.com/cohortd/cohort/internal/sys/redact"
	"github.com/cohortd/cohort/internal/sys/safepath"
)

// Step is one configured hook action.
type Step struct {
	Option  string // name of the configuration option, for messages
	Where   string // file:line in the configuration
	Handler string // name of the handler; see Handlers
	Args    string
}

// Plan lists the steps for each phase of the node's lifecycle.
type Plan struct {
	Asap    []Step // before anything else
	AsRoot  []Step // before root privileges are dropped
	AsUser  []Step // after root privileges are dropped
	PreApp  []Step // before any daemon is started
	PostApp []Step // after daemons without a legion have started, before requests are accepted
	Serving []Step // once requests are accepted
	Exit    []Step // after the last response is sent and all daemons have exited
	Touch   []Touch

	SkipExit    bool          // do not run the Exit steps
	ExitTimeout time.Duration // timeout of each Exit command
	WaitTimeout time.Duration // timeout of the wait_for handlers; 0 means one minute
}

// Touch is a step that runs when a file changes.
type Touch struct {
	File string
	Step Step
}

// ChdirSteps returns only the startup steps that change the working directory. The new binary repeats them after an
// in-place upgrade.
func (p Plan) ChdirSteps() Plan {
	moves := func(steps []Step) []Step {
		return slices.DeleteFunc(slices.Clone(steps), func(s Step) bool { return s.Handler != "cd" && s.Handler != "chdir" })
	}
	return Plan{Asap: moves(p.Asap), AsRoot: moves(p.AsRoot), AsUser: moves(p.AsUser)}
}

// RunsCommands reports whether any step starts a program.
func (p Plan) RunsCommands() bool {
	steps := slices.Concat(p.Asap, p.AsRoot, p.AsUser, p.PreApp, p.PostApp, p.Serving, p.Exit)
	for _, t := range p.Touch {
		steps = append(steps, t.Step)
	}
	return slices.ContainsFunc(steps, func(s Step) bool { return s.Handler == "exec" || s.Handler == "safeexec" })
}

// Runner executes hook steps.
type Runner struct {
	RunJob      func(context.Context, daemons.Job) daemons.JobResult
	Log         *slog.Logger
	Timeout     time.Duration                 // timeout of each command; 0 means none
	Env         []string                      // additional environment of commands
	WaitTimeout time.Duration                 // timeout of the wait_for handlers; 0 means one minute
	Alarm       func(name, text string) error // raises an alarm; nil before the node exists
}

// actionHandler validates and runs one kind of hook step, such as exec or mkdir.
type actionHandler struct {
	checkArgs  func(args string) error
	run        func(ctx context.Context, d Runner, s Step) error
	checkPhase func(phase string) error // rejects phases in which the handler cannot run; nil allows all
}

// handlers maps the HANDLER in a hook's HANDLER:ARGS value to its implementation.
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
	"unlink":       {requireArgs, fileAction(safepath.Remove), nil},
	"mkdir":        {requireArgs, fileAction(func(name string) error { return safepath.Mkdir(name, 0o777) }), nil},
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
	"wait_for_socket":     {requireArgs, waitForSocket, nil},
	"wait_for_interface":  {requireArgs, waitAction(isInterfaceUp), nil},
}

// Check returns an error if the step's handler is unknown, not allowed in its phase, or given invalid arguments.
func (s Step) Check() error {
	h, ok := handlers[s.Handler]
	if !ok {
		return errors.New("unknown hook handler; valid handlers are " + strings.Join(Handlers(), ", "))
	}
	if h.checkPhase != nil {
		if err := h.checkPhase(strings.TrimPrefix(s.Option, "hook-")); err != nil {
			return err
		}
	}
	return h.checkArgs(s.Args)
}

// Handlers returns the sorted names of all hook handlers.
func Handlers() []string { return slices.Sorted(maps.Keys(handlers)) }

// requireEarlyPhase restricts handlers that change process-wide state to the phases before the node starts.
func requireEarlyPhase(phase string) error {
	if !isEarlyPhase(phase) {
		return errors.New("this handler is allowed only before the node starts: in hook-asap, hook-as-root or hook-as-user")
	}
	return nil
}

func requireRunningNode(phase string) error {
	if isEarlyPhase(phase) {
		return errors.New("alarms are not available in this phase; use hook-pre-app or later")
	}
	return nil
}

func rejectExitPhase(phase string) error {
	if phase == "as-user-atexit" {
		return errors.New("exit is not allowed here: the node is already shutting down")
	}
	return nil
}

func isEarlyPhase(phase string) bool {
	return phase == "asap" || phase == "as-root" || phase == "as-user"
}

func acceptAnyArgs(string) error { return nil }

func requireArgs(args string) error {
	if strings.TrimSpace(args) == "" {
		return errors.New("missing argument after the colon")
	}
	return nil
}

func requireTwoArgs(args string) error {
	if _, _, found := strings.Cut(args, " "); !found {
		return errors.New("expected FILE TEXT")
	}
	return nil
}

func checkChmodArgs(args string) error {
	_, _, err := parseChmodArgs(args)
	return err
}

func checkPutenvArgs(args string) error {
	if name, _, found := strings.Cut(args, "="); !found || name == "" {
		return errors.New("expected NAME=VALUE")
	}
	return nil
}

// Run executes steps in order and stops at the first failure. The error identifies the failed step.
func (r Runner) Run(ctx context.Context, steps []Step) error {
	for _, s := range steps {
		if err := handlers[s.Handler].run(ctx, r, s); err != nil {
			return redact.Error(fmt.Errorf("%s: %s = %s: %w", s.Where, s.Option, s.configText(), err))
		}
	}
	return nil
}

// configText returns the step as it is written in the configuration.
func (s Step) configText() string {
	if strings.HasPrefix(s.Option, "hook-") {
		return s.Handler + ":" + s.Args
	}
	return s.Args
}

func runCommand(ctx context.Context, runner Runner, s Step) error {
	o := runner.RunJob(ctx, daemons.Job{Name: s.Option, Command: s.Args, Timeout: runner.Timeout, Env: runner.Env})
	if o.Code == 0 && o.Err == nil && !o.TimedOut {
		return nil
	}
	if errors.Is(o.Err, daemons.ErrUpgrading) {
		return o.Err // the caller defers the step to the new binary
	}
	if len(o.Tail) > 0 {
		return fmt.Errorf("%v; last output: %s", o, o.Tail[len(o.Tail)-1])
	}
	return errors.New(o.String())
}

func runCommandIgnoringFailure(ctx context.Context, runner Runner, s Step) error {
	err := runCommand(ctx, runner, s)
	if errors.Is(err, daemons.ErrUpgrading) {
		return err
	}
	if err != nil {
		runner.Log.Warn("safeexec command failed; continuing", "option", s.Option, "where", s.Where, "err", err)
	}
	return ctx.Err()
}

func logText(_ context.Context, runner Runner, s Step) error {
	runner.Log.Info("hook", "option", s.Option, "text", s.Args)
	return nil
}

// writeFileAction returns a handler for the arguments "FILE TEXT" that writes TEXT and suffix to FILE, creating it if
// necessary.
func writeFileAction(flag int, suffix string) func(context.Context, Runner, Step) error {
	return func(_ context.Context, _ Runner, s Step) error {
		name, text, _ := strings.Cut(s.Args, " ")
		return withFileTimeout(func() error { return writeText(name, text+suffix, os.O_WRONLY|os.O_CREATE|flag) })
	}
}

// withFileTimeout runs a file operation and abandons it after fileTimeout. An unreachable network file system or a FIFO
// without a reader must not block the node's startup or shutdown.
func withFileTimeout(do func() error) error {
	done := make(chan error, 1)
	go func() { done <- do() }()
	select {
	case err := <-done:
		return err
	case <-time.After(fileTimeout):
		return fmt.Errorf("file operation timed out after %v: check that the file system responds and, for a FIFO, that it has a reader",
			fileTimeout)
	}
}

// writeFIFO writes to a FIFO without waiting for a reader. If there is none, it does nothing.
func writeFIFO(_ context.Context, _ Runner, s Step) error {
	name, text, _ := strings.Cut(s.Args, " ")
	err := writeText(name, text, os.O_WRONLY|syscall.O_NONBLOCK)
	if errors.Is(err, syscall.ENXIO) {
		return nil
	}
	return err
}

func writeText(name, text string, flag int) error {
	f, err := safepath.OpenFile(name, flag, 0o666)
	if err != nil {
		return err
	}
	f.SetWriteDeadline(time.Now().Add(pipeWriteTimeout)) // fails for regular files; only pipes need a deadline
	_, err = f.WriteString(text)
	return errors.Join(err, f.Close())
}

func createFile(name string) error { return writeText(name, "", os.O_WRONLY|os.O_CREATE|os.O_TRUNC) }

func fileAction(do func(name string) error) func(context.Context, Runner, Step) error {
	return func(_ context.Context, _ Runner, s Step) error {
		return withFileTimeout(func() error { return do(s.Args) })
	}
}

func changeMode(_ context.Context, _ Runner, s Step) error {
	name, mode, err := parseChmodArgs(s.Args)
	if err != nil {
		return err
	}
	return withFileTimeout(func() error { return safepath.Chmod(name, mode) })
}

func parseChmodArgs(args string) (name string, mode os.FileMode, err error) {
	name, digits, _ := strings.Cut(args, " ")
	n, err := strconv.ParseUint(strings.TrimSpace(digits), 8, 32)
	if err != nil || n > 0o777 {
		return "", 0, errors.New("expected FILE MODE, with an octal mode such as 640")
	}
	return name, os.FileMode(n), nil
}

func setVariable(_ context.Context, _ Runner, s Step) error {
	name, value, _ := strings.Cut(s.Args, "=")
	return os.Setenv(name, value)
}
