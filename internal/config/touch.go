package config

import (
	"errors"
	"fmt"
	"strings"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/internal/touch"
)

// touchParser parses the options for commands that run when a file changes.
type touchParser struct {
	*parserState
	legions *legionParser
}

// options makes the rows of commands that run when a file changes.
func (p *touchParser) options() []option {
	c := &p.config.Touch
	return []option{
		{name: "touch-exec", aliases: []string{"exec-on-touch"}, help: "FILE COMMAND: run a command when the file is touched, made or exchanged", group: groupDaemons, kind: kindList, set: func(e entry) error { return p.addTouch(e, "", e.value) }},
		{name: "legion-touch-exec", help: "NAME FILE COMMAND: the same, only where the legion's lord is; it ends with the lordship", group: groupDaemons, kind: kindList, set: p.setLegionTouch},
		{name: "cluster-touch", help: "FILE COMMAND: run a command on every node that has such a line, once, when the file is touched on one of them; a node that was down does it when it is back", group: groupDaemons, kind: kindList, set: p.setClusterTouch},
		{name: "touch-exec-on", help: "create,modify,remove: what has to happen to the file", group: groupDaemons, defaultText: "create,modify", set: p.setTouchOn},
		{name: "touch-exec-overlap", help: "queue|skip|parallel: when the command of an earlier touch still runs: once more when it has ended; not at all; beside it", group: groupDaemons, defaultText: "queue", set: p.setTouchOverlap},
		{name: "touch-exec-timeout", help: "TIME: most time such a command may take", group: groupDaemons, defaultText: "none", set: setPositiveDuration(&c.Timeout)},
	}
}

func (p *touchParser) setLegionTouch(e entry) error {
	l, rest, err := p.legions.cutLegion(e.value)
	if err != nil {
		return err
	}
	return p.addTouch(e, l.Name, rest)
}

func (p *touchParser) addTouch(e entry, legion, text string) error {
	f, err := touchFile(e, text)
	f.Legion = legion
	p.config.Touch.Files = append(p.config.Touch.Files, f)
	return err
}

func (p *touchParser) setClusterTouch(e entry) error {
	f, err := touchFile(e, e.value)
	if err == nil && len(f.Path) > cache.MaxKeySize {
		err = fmt.Errorf("the name of the file has more than %d bytes", cache.MaxKeySize)
	}
	p.config.Touch.Shared = append(p.config.Touch.Shared, f)
	return err
}

// touchFile reads FILE COMMAND. As in uWSGI the command is all that stands behind the first space.
func touchFile(e entry, text string) (touch.File, error) {
	file, command := cutWord(text)
	if command == "" {
		return touch.File{}, errors.New("the command is missing: write FILE COMMAND")
	}
	return touch.File{Path: file, Command: command, Where: e.position.String()}, nil
}

func (p *touchParser) setTouchOn(e entry) error {
	on := touch.Event(0)
	for _, name := range splitCommas(e.value) {
		event := touch.ParseEvent(strings.TrimSpace(name))
		if event == 0 {
			return fmt.Errorf("%q is none of create, modify and remove", name)
		}
		on |= event
	}
	p.config.Touch.On = on
	return nil
}

func (p *touchParser) setTouchOverlap(e entry) error {
	overlap, ok := touch.ParseOverlap(e.value)
	if !ok {
		return fmt.Errorf("%q is none of queue, skip and parallel", e.value)
	}
	p.config.Touch.Overlap = overlap
	return nil
}
