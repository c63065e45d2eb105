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

// defaultExitTimeout is how long a command at the exit may take where the ini says nothing.
const defaultExitTimeout = 5 * time.Second

// options makes the rows of what is done at points of a node's life: a command for each, and a hook for more.
func (p *hookParser) options() []option {
	plan := &p.config.Phases
	plan.ExitLimit = defaultExitTimeout
	rows := []option{
		{name: "skip-atexit", help: "do nothing at the end", group: groupDaemons, kind: kindBool, set: setBool(&plan.SkipExit)},
		{name: "hook-touch", help: "FILE HANDLER:ARGS: do something when the file is touched", group: groupDaemons, kind: kindList, set: p.setTouchHook},
		{name: "wait-for-timeout", aliases: []string{"wait-for-fs-timeout", "wait-for-socket-timeout", "wait-for-iface-timeout", "wait-for-interface-timeout", "wait-iface-timeout", "wait-interface-timeout"}, help: "TIME: most time that wait-for-file and its kin wait; then the node does not start", group: groupDaemons, defaultText: "60s", set: setPositiveDuration(&plan.Patience)},
		{name: "exit-timeout", help: "TIME: most time for each command of exec-as-user-atexit and hook-as-user-atexit", group: groupDaemons, defaultText: "5s", set: setPositiveDuration(&plan.ExitLimit)},
	}
	for _, point := range []struct {
		name, when string
		steps      *[]hooks.Step
	}{
		{"asap", "at the start, before anything else", &plan.Asap},
		{"as-root", "at the start, before root becomes another user; passed over when the node is not started by root", &plan.AsRoot},
		{"as-user", "at the start, after that", &plan.AsUser},
		{"pre-app", "at the start, before any daemon", &plan.PreApp},
		{"post-app", "at the start, when the daemons of every node have been started and before clients are let in", &plan.PostApp},
		{"as-user-atexit", "at the end, when the last request is answered and all daemons are gone", &plan.Exit},
	} {
		rows = append(rows,
			option{name: "exec-" + point.name, help: "COMMAND: run a command " + point.when, group: groupDaemons, kind: kindList, set: p.setExec(point.steps)},
			option{name: "hook-" + point.name, help: "HANDLER:ARGS: do something " + point.when + "; see commands.md", group: groupDaemons, kind: kindList, set: p.setPhaseHook(point.steps)},
		)
	}
	rows = append(rows, option{
		name: "hook-accepting", aliases: []string{"hook-accepting-once", "hook-accepting1", "hook-accepting1-once", "hook-master-start", "hook-post-fork", "hook-as-gateway"},
		help: "HANDLER:ARGS: do something when clients are let in", group: groupDaemons, kind: kindList, set: p.setPhaseHook(&plan.Serving),
	})
	return append(rows, p.waitOptions()...)
}

// waitOptions makes the rows of what the start waits for. Each is a hook of the first moment.
func (p *hookParser) waitOptions() (rows []option) {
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
		rows = append(rows, option{name: "wait-for-" + w.thing, aliases: w.aliases, help: w.help, group: groupDaemons, kind: kindList, set: func(e entry) error {
			return p.addStep(&p.config.Phases.Asap, e, "wait_for_"+w.thing+":"+e.value)
		}})
	}
	return rows
}

func (p *hookParser) setExec(steps *[]hooks.Step) func(entry) error {
	return func(e entry) error {
		*steps = append(*steps, hooks.Step{Option: e.key, Where: e.position.String(), Do: "exec", Args: e.value})
		return nil
	}
}

// setPhaseHook reads HANDLER:ARGS. As in uWSGI hooks come before the commands of the same point.
func (p *hookParser) setPhaseHook(steps *[]hooks.Step) func(entry) error {
	return func(e entry) error { return p.addStep(steps, e, e.value) }
}

func (p *hookParser) addStep(steps *[]hooks.Step, e entry, action string) error {
	s, err := p.parseStep(e, action)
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

func (p *hookParser) parseStep(e entry, action string) (hooks.Step, error) {
	do, args, found := strings.Cut(action, ":")
	if !found && do != "exit" {
		return hooks.Step{}, errors.New("it wants HANDLER:ARGS, such as print:hello")
	}
	s := hooks.Step{Option: e.key, Where: e.position.String(), Do: do, Args: args}
	if err := s.Check(); err != nil {
		return s, fmt.Errorf("%s: %w", do, err)
	}
	if do == "alarm" {
		name, _ := cutWord(args)
		if _, err := p.alarms.find(name); err != nil {
			return s, err
		}
	}
	return s, nil
}

// setTouchHook reads FILE HANDLER:ARGS.
func (p *hookParser) setTouchHook(e entry) error {
	file, action := cutWord(e.value)
	s, err := p.parseStep(e, action)
	if err == nil {
		p.config.Phases.Touch = append(p.config.Phases.Touch, hooks.Touch{File: file, Step: s})
	}
	return err
}
