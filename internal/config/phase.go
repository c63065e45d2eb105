package config

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/internal/hooks"
)

// hookParser parses the options for startup and shutdown hooks.
type hookParser struct {
	*parserState
	alarms *alarmParser
}

// exitLimit is how long a command at the exit may take where the ini says nothing.
const exitLimit = 5 * time.Second

// options makes the rows of what is done at points of a node's life: a command for each, and a hook for more.
func (r *hookParser) options() []option {
	p := &r.config.Phases
	p.ExitLimit = exitLimit
	rows := []option{
		{name: "skip-atexit", help: "do nothing at the end", group: groupDaemons, kind: yesNo, set: yes(&p.SkipExit)},
		{name: "hook-touch", help: "FILE HANDLER:ARGS: do something when the file is touched", group: groupDaemons, kind: list, set: r.setTouchHook},
		{name: "wait-for-timeout", aliases: []string{"wait-for-fs-timeout", "wait-for-socket-timeout", "wait-for-iface-timeout", "wait-for-interface-timeout", "wait-iface-timeout", "wait-interface-timeout"}, help: "TIME: most time that wait-for-file and its kin wait; then the node does not start", group: groupDaemons, value: "60s", set: positive(&p.Patience)},
		{name: "exit-timeout", help: "TIME: most time for each command of exec-as-user-atexit and hook-as-user-atexit", group: groupDaemons, value: "5s", set: positive(&p.ExitLimit)},
	}
	for _, point := range []struct {
		name, when string
		steps      *[]hooks.Step
	}{
		{"asap", "at the start, before anything else", &p.Asap},
		{"as-root", "at the start, before root becomes another user; passed over when the node is not started by root", &p.AsRoot},
		{"as-user", "at the start, after that", &p.AsUser},
		{"pre-app", "at the start, before any daemon", &p.PreApp},
		{"post-app", "at the start, when the daemons of every node have been started and before clients are let in", &p.PostApp},
		{"as-user-atexit", "at the end, when the last request is answered and all daemons are gone", &p.Exit},
	} {
		rows = append(rows,
			option{name: "exec-" + point.name, help: "COMMAND: run a command " + point.when, group: groupDaemons, kind: list, set: r.setExec(point.steps)},
			option{name: "hook-" + point.name, help: "HANDLER:ARGS: do something " + point.when + "; see commands.md", group: groupDaemons, kind: list, set: r.setPhaseHook(point.steps)},
		)
	}
	rows = append(rows, option{
		name: "hook-accepting", aliases: []string{"hook-accepting-once", "hook-accepting1", "hook-accepting1-once", "hook-master-start", "hook-post-fork", "hook-as-gateway"},
		help: "HANDLER:ARGS: do something when clients are let in", group: groupDaemons, kind: list, set: r.setPhaseHook(&p.Serving),
	})
	return append(rows, r.waitTable()...)
}

// waitTable makes the rows of what the start waits for. Each is a hook of the first moment.
func (r *hookParser) waitTable() (rows []option) {
	for _, w := range []struct {
		thing, help string
		aliases     []string
	}{
		{"fs", "PATH: start when there is such a file, directory or whatever", nil},
		{"file", "FILE: start when there is this file", nil},
		{"dir", "DIRECTORY: start when there is this directory", nil},
		{"mountpoint", "DIRECTORY: start when something is mounted there", nil},
		{"socket", "HOST:PORT|PATH: start when somebody takes connections there", nil},
		{"interface", "NAME: start when this network interface is up", []string{"wait-for-iface", "wait-interface", "wait-iface"}},
	} {
		rows = append(rows, option{name: "wait-for-" + w.thing, aliases: w.aliases, help: w.help, group: groupDaemons, kind: list, set: func(e entry) error {
			return r.addStep(&r.config.Phases.Asap, e, "wait_for_"+w.thing+":"+e.value)
		}})
	}
	return rows
}

func (r *hookParser) setExec(steps *[]hooks.Step) func(entry) error {
	return func(e entry) error {
		*steps = append(*steps, hooks.Step{Option: e.key, Where: e.place.String(), Do: "exec", Args: e.value})
		return nil
	}
}

// setPhaseHook reads HANDLER:ARGS. As in uWSGI hooks come before the commands of the same point.
func (r *hookParser) setPhaseHook(steps *[]hooks.Step) func(entry) error {
	return func(e entry) error { return r.addStep(steps, e, e.value) }
}

func (r *hookParser) addStep(steps *[]hooks.Step, e entry, deed string) error {
	s, err := r.step(e, deed)
	if err != nil {
		return err
	}
	at := slices.IndexFunc(*steps, func(s hooks.Step) bool { return strings.HasPrefix(s.Option, "exec-") })
	if at < 0 {
		at = len(*steps)
	}
	*steps = slices.Insert(*steps, at, s)
	return nil
}

func (r *hookParser) step(e entry, deed string) (hooks.Step, error) {
	do, args, found := strings.Cut(deed, ":")
	if !found && do != "exit" {
		return hooks.Step{}, errors.New("it wants HANDLER:ARGS, such as print:hello")
	}
	s := hooks.Step{Option: e.key, Where: e.place.String(), Do: do, Args: args}
	if err := s.Check(); err != nil {
		return s, fmt.Errorf("%s: %w", do, err)
	}
	if do == "alarm" {
		name, _ := cutWord(args)
		if _, err := r.alarms.alarm(name); err != nil {
			return s, err
		}
	}
	return s, nil
}

// setTouchHook reads FILE HANDLER:ARGS.
func (r *hookParser) setTouchHook(e entry) error {
	file, deed := cutWord(e.value)
	s, err := r.step(e, deed)
	if err == nil {
		r.config.Phases.Touch = append(r.config.Phases.Touch, hooks.Touch{File: file, Step: s})
	}
	return err
}
