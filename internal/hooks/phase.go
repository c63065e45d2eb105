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

// handler does one kind of step. check refuses what it could not do.
type handler struct {
	check func(args string) error
	do    func(ctx context.Context, d Doer, s Step) error
	only  func(point string) error // refuses points of a node's life; nil: none
}

// menu is every handler a hook can name.
var menu = map[string]handler{
	"exec":         {some, command, nil},
	"safeexec":     {some, safeCommand, nil},
	"print":        {anything, toLog, nil},
	"log":          {anything, toLog, nil},
	"write":        {two, toFile(os.O_TRUNC, ""), nil},
	"writen":       {two, toFile(os.O_TRUNC, "\n"), nil},
	"append":       {two, toFile(os.O_APPEND, ""), nil},
	"appendn":      {some, toFile(os.O_APPEND, "\n"), nil},
	"create":       {some, onFile(create), nil},
	"creat":        {some, onFile(create), nil},
	"writefifo":    {two, toFifo, nil},
	"spinningfifo": {two, toReader, nil},
	"unlink":       {some, onFile(os.Remove), nil},
	"mkdir":        {some, onFile(func(name string) error { return os.Mkdir(name, 0o777) }), nil},
	"chmod":        {mode, changeMode, nil},
	"putenv":       {variable, setVariable, nil},
	"cd":           {some, onFile(os.Chdir), beforeNode},
	"chdir":        {some, onFile(os.Chdir), beforeNode},
	"exit":         {code, exit, beforeExit},
	"alarm":        {two, raise, withNode},
	"http":         {address, ask, nil},
	"https":        {address, ask, nil},

	"wait_for_fs":         {some, await(isThere), nil},
	"wait_for_file":       {some, await(isFile), nil},
	"wait_for_dir":        {some, await(isDir), nil},
	"wait_for_mountpoint": {some, await(isMounted), nil},
	"wait_for_socket":     {some, await(isServed), nil},
	"wait_for_interface":  {some, await(isUp), nil},
}

// Check says what is wrong with a step.
func (s Step) Check() error {
	h, ok := menu[s.Do]
	if !ok {
		return errors.New("no hook can do that: there are " + strings.Join(Handlers(), ", "))
	}
	if h.only != nil {
		if err := h.only(strings.TrimPrefix(s.Option, "hook-")); err != nil {
			return err
		}
	}
	return h.check(s.Args)
}

// Handlers are the names of the menu.
func Handlers() []string { return slices.Sorted(maps.Keys(menu)) }

// beforeNode is for what changes the process under everybody.
func beforeNode(point string) error {
	if !early(point) {
		return errors.New("the node runs by then: only hook-asap, hook-as-root and hook-as-user can do that")
	}
	return nil
}

func withNode(point string) error {
	if early(point) {
		return errors.New("there are no alarms yet: hook-pre-app is the first that can do that")
	}
	return nil
}

func beforeExit(point string) error {
	if point == "as-user-atexit" {
		return errors.New("the node ends already")
	}
	return nil
}

func early(point string) bool { return point == "asap" || point == "as-root" || point == "as-user" }

func anything(string) error { return nil }

func some(args string) error {
	if strings.TrimSpace(args) == "" {
		return errors.New("nothing stands behind the colon")
	}
	return nil
}

func two(args string) error {
	if _, _, found := strings.Cut(args, " "); !found {
		return errors.New("it wants FILE TEXT")
	}
	return nil
}

func mode(args string) error {
	_, _, err := fileMode(args)
	return err
}

func variable(args string) error {
	if name, _, found := strings.Cut(args, "="); !found || name == "" {
		return errors.New("it wants NAME=VALUE")
	}
	return nil
}

// Do does the steps in their order. The error names the one that failed, and those behind it are not done.
func (d Doer) Do(ctx context.Context, steps []Step) error {
	for _, s := range steps {
		if err := menu[s.Do].do(ctx, d, s); err != nil {
			return fmt.Errorf("%s: %s = %s: %w", s.Where, s.Option, s.text(), err)
		}
	}
	return nil
}

// text is what the ini says.
func (s Step) text() string {
	if strings.HasPrefix(s.Option, "hook-") {
		return s.Do + ":" + s.Args
	}
	return s.Args
}

func command(ctx context.Context, d Doer, s Step) error {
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

func safeCommand(ctx context.Context, d Doer, s Step) error {
	err := command(ctx, d, s)
	if errors.Is(err, daemons.ErrNotBegun) {
		return err
	}
	if err != nil {
		d.Log.Warn("command failed, which safeexec allows", "option", s.Option, "where", s.Where, "err", err)
	}
	return ctx.Err()
}

func toLog(_ context.Context, d Doer, s Step) error {
	d.Log.Info("hook", "option", s.Option, "text", s.Args)
	return nil
}

// toFile writes the text behind the first space, and an end, to a file that it makes if there is none.
func toFile(flag int, end string) func(context.Context, Doer, Step) error {
	return func(_ context.Context, _ Doer, s Step) error {
		name, text, _ := strings.Cut(s.Args, " ")
		return unlessItHangs(func() error { return put(name, text+end, os.O_WRONLY|os.O_CREATE|flag) })
	}
}

// unlessItHangs does something with a file. One on a server that is gone, or a pipe that nobody reads, keeps neither the node nor
// its end: what is done then is left behind.
func unlessItHangs(do func() error) error {
	done := make(chan error, 1)
	go func() { done <- do() }()
	select {
	case err := <-done:
		return err
	case <-time.After(fileFor):
		return fmt.Errorf("it has taken %v: does its file system answer, and who reads it if it is a pipe?", fileFor)
	}
}

// toFifo does not wait for a reader: without one it does nothing.
func toFifo(_ context.Context, _ Doer, s Step) error {
	name, text, _ := strings.Cut(s.Args, " ")
	err := put(name, text, os.O_WRONLY|syscall.O_NONBLOCK)
	if errors.Is(err, syscall.ENXIO) {
		return nil
	}
	return err
}

func put(name, text string, flag int) error {
	f, err := os.OpenFile(name, flag, 0o666)
	if err != nil {
		return err
	}
	f.SetWriteDeadline(time.Now().Add(fullFor)) //nolint:errcheck // only pipes have one, whose readers may not read
	_, err = f.WriteString(text)
	return errors.Join(err, f.Close())
}

func create(name string) error { return put(name, "", os.O_WRONLY|os.O_CREATE|os.O_TRUNC) }

func onFile(do func(name string) error) func(context.Context, Doer, Step) error {
	return func(_ context.Context, _ Doer, s Step) error {
		return unlessItHangs(func() error { return do(s.Args) })
	}
}

func changeMode(_ context.Context, _ Doer, s Step) error {
	name, mode, err := fileMode(s.Args)
	if err != nil {
		return err
	}
	return unlessItHangs(func() error { return os.Chmod(name, mode) })
}

func fileMode(args string) (name string, mode os.FileMode, err error) {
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
