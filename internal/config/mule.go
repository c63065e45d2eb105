package config

import (
	"errors"
	"fmt"
	"strings"

	"github.com/cohortd/cohort/internal/config/syntax"
)

// MostMessages is how many messages wait for a mule when the ini says nothing, each of up to 64 KiB.
const MostMessages = 100

// Mule is a program that is kept running, in one process or more, and fetches messages.
type Mule struct {
	Name   string
	Queue  int    // messages that may wait, of up to 64 KiB each
	Socket string // where they are fetched
	Where  string // file:line, for messages
}

// mule is a Mule as the ini has it.
type mule struct {
	entry
	name, command    string
	instances, queue int
}

// setMule keeps the mule until the data directory is known, where its socket is.
func (r *daemonParser) setMule(e entry) error {
	pairs, err := parsePairs(e.value)
	if err != nil {
		return fmt.Errorf("%w. No code runs inside of cohort: cmd=COMMAND is a program that fetches messages", err)
	}
	m := mule{entry: e, instances: 1, queue: MostMessages}
	for _, p := range pairs {
		switch p.key {
		case "name":
			m.name = p.value
		case "cmd":
			m.command = p.value
		case "instances":
			m.instances, err = parseCount(p.value, 1, mostInstances)
		case "queue":
			m.queue, err = parseCount(p.value, 1, 1000)
		default:
			err = errors.New("it is none of name, cmd, instances and queue")
		}
		if err != nil {
			return fmt.Errorf("%s: %w", p.key, err)
		}
	}
	switch {
	case !syntax.IsName(m.name):
		return errors.New("it needs name=NAME, of letters, digits, and . - _")
	case m.command == "":
		return errors.New("it needs cmd=COMMAND")
	}
	r.mules = append(r.mules, m)
	return nil
}

func (r *daemonParser) finishMules() {
	for _, m := range r.mules {
		if err := r.finishMule(m); err != nil {
			r.fail(m.place, fmt.Errorf("%s: %w", m.key, err))
		}
	}
}

func (r *daemonParser) finishMule(m mule) error {
	socket, err := r.socket("mule-" + m.name)
	if err != nil {
		return err
	}
	command := "export COHORT_SOCKET=" + socket + "; " + strings.ReplaceAll(m.command, "%(sock)", socket)
	for i := range m.instances {
		name := instance(m.name, i)
		if r.hasDaemon(name) {
			return fmt.Errorf("there is a daemon %q already: give this one another name", name)
		}
		if err := r.addDaemon(m.entry, "", command); err != nil {
			return err
		}
		d := r.lastDaemon()
		d.Name, d.Group, d.Touch = name, m.name, r.muleTouch
	}
	r.config.Mules = append(r.config.Mules, Mule{m.name, m.queue, socket, m.place.String()})
	return nil
}
