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

// muleSpec is a Mule as the ini has it.
type muleSpec struct {
	entry
	name, command    string
	instances, queue int
}

// setMule keeps the mule until the data directory is known, where its socket is.
func (p *daemonParser) setMule(e entry) error {
	pairs, err := parsePairs(e.value)
	if err != nil {
		return fmt.Errorf("%w. No code runs inside of cohort: cmd=COMMAND is a program that fetches messages", err)
	}
	m := muleSpec{entry: e, instances: 1, queue: MostMessages}
	for _, kv := range pairs {
		switch kv.key {
		case "name":
			m.name = kv.value
		case "cmd":
			m.command = kv.value
		case "instances":
			m.instances, err = parseIntInRange(kv.value, 1, maxInstances)
		case "queue":
			m.queue, err = parseIntInRange(kv.value, 1, 1000)
		default:
			err = errors.New("it is none of name, cmd, instances and queue")
		}
		if err != nil {
			return fmt.Errorf("%s: %w", kv.key, err)
		}
	}
	switch {
	case !syntax.IsName(m.name):
		return errors.New("it needs name=NAME, of letters, digits, and . - _")
	case m.command == "":
		return errors.New("it needs cmd=COMMAND")
	}
	p.mules = append(p.mules, m)
	return nil
}

func (p *daemonParser) finishMules() {
	for _, m := range p.mules {
		if err := p.finishMule(m); err != nil {
			p.fail(m.position, fmt.Errorf("%s: %w", m.key, err))
		}
	}
}

func (p *daemonParser) finishMule(m muleSpec) error {
	socket, err := p.socketPath("mule-" + m.name)
	if err != nil {
		return err
	}
	command := "export COHORT_SOCKET=" + socket + "; " + strings.ReplaceAll(m.command, "%(sock)", socket)
	for i := range m.instances {
		name := instanceName(m.name, i)
		if p.hasDaemon(name) {
			return fmt.Errorf("there is a daemon %q already: give this one another name", name)
		}
		if err := p.addDaemon(m.entry, "", command); err != nil {
			return err
		}
		d := p.lastDaemon()
		d.Name, d.Group, d.Touch = name, m.name, p.muleTouch
	}
	p.config.Mules = append(p.config.Mules, Mule{m.name, m.queue, socket, m.position.String()})
	return nil
}
