package config

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/cohortd/cohort/internal/gateway"
)

// processParser parses the options for the node and its process.
type processParser struct {
	*parserState
	strict *bool // nil: as the section has it
}

// options returns the option definitions for the node and its process.
func (p *processParser) options() []option {
	c := p.config
	return append([]option{
		{name: "node", help: "NAME: name of this node", group: groupNode, defaultText: "host name", set: setName(&c.Node)},
		{name: "data", help: "DIR: where everything is kept that must outlive a restart", group: groupNode, defaultText: "./cohort-data/NODE if it is there, else $COHORT_DATA", set: setString(&c.Data)},
		{name: "strict", help: "no: mistakes in names of options are only warned of; yes: they stop the node in [uwsgi] too", group: groupNode, kind: kindBool, priority: true, set: p.setStrict},
		{name: "plugin", aliases: []string{"plugins", "need-plugin", "need-plugins"}, help: "NAME,...: accepted; all that cohort can do is built in", group: groupNode, kind: kindList, noOp: true, set: setPlugins},
		{name: "master", help: "accepted; a node is always its own master", group: groupNode, kind: kindBool, noOp: true, set: ignore},
		{name: "die-on-term", help: "accepted; SIGTERM always stops a node", group: groupNode, kind: kindBool, noOp: true, set: ignore},
	}, p.processOptions()...)
}

// Process is what a node makes of its process before anything else; see procsetup.Apply.
type Process struct {
	Dir    string         // where relative names of files begin; empty: where it was started
	Env    []string       // NAME=VALUE; NAME alone takes it away
	Owner  *gateway.Owner // who it is from then on; nil: who has started it
	Groups []int          // it is in these, too
	Umask  int            // -1: that of who has started it

	PIDFile     string   // written by who has started the node
	SecondPID   string   // written by who the node has become
	FIFO        []string // pipes that letters are written to; the first one is read at the start
	TouchReload []string // files; when one is touched the ini is read again
	TouchStop   []string // files; when one is touched the node stops
}

// processOptions makes the rows of what a node makes of its process.
func (p *processParser) processOptions() []option {
	proc := &p.config.Process
	proc.Umask = -1
	return []option{
		{name: "uid", aliases: []string{"immediate-uid"}, help: "USER: become this user at the start, which takes root, when all addresses are bound. Its groups are those that it has, or gid", group: groupNode, set: p.setUser},
		{name: "gid", aliases: []string{"immediate-gid"}, help: "GROUP: the same with the group", group: groupNode, set: p.setGroup},
		{name: "add-gid", help: "GROUP: uid is in this group, too", group: groupNode, kind: kindList, set: p.addGroup},
		{name: "umask", help: "MODE: take these rights from all files that are made, such as 027", group: groupNode, set: p.setUmask},
		{name: "chdir", aliases: []string{"chdir2", "force-cwd"}, help: "DIRECTORY: go there at the start: relative names of files begin there, and so do daemons and hooks. Certificates and data are where the node was started", group: groupNode, set: p.setDir},
		{name: "pidfile", aliases: []string{"safe-pidfile"}, help: "FILE: has the number of the node's process while it runs; written before the node becomes uid", group: groupNode, set: setString(&proc.PIDFile)},
		{name: "pidfile2", aliases: []string{"safe-pidfile2"}, help: "FILE: the same, written as uid, which can take it away at the end", group: groupNode, set: setString(&proc.SecondPID)},
		{name: "master-fifo", help: "FILE: a pipe that asks the node for something, a letter for each: r reload, q stop, s status; see running.md. Of several a digit chooses the one that is read", group: groupNode, kind: kindList, set: p.addFIFO},
		{name: "vacuum", help: "accepted; a node always takes its sockets and pidfiles away", group: groupNode, kind: kindBool, noOp: true, set: ignore},
		{name: "touch-gracefully-stop", help: "FILE: when it is touched the node stops, as by SIGTERM", group: groupNode, kind: kindList, set: appendString(&proc.TouchStop)},
		{name: "touch-reload", aliases: []string{"touch-workers-reload", "touch-chain-reload", "fs-reload", "fs-brutal-reload"}, help: "FILE: when it is touched the ini is read again, as by `cohort reload`", group: groupNode, kind: kindList, set: appendString(&proc.TouchReload)},
		{name: "env", help: "NAME=VALUE: a variable for daemons, hooks and CGI scripts", group: groupNode, kind: kindList, set: p.setEnv},
		{name: "envdir", aliases: []string{"early-envdir"}, help: "DIRECTORY: each file in it is such a variable: its name, and its first line as the value", group: groupNode, kind: kindList, set: p.setEnvDir},
		{name: "unenv", help: "NAME: take this variable from daemons and hooks", group: groupNode, kind: kindList, set: p.setUnenv},
	}
}

func (p *processParser) addFIFO(e entry) error {
	all := &p.config.Process.FIFO
	if len(*all) == 10 {
		return errors.New("there are ten of them already, which a digit can choose from")
	}
	*all = append(*all, e.value)
	return nil
}

func (p *processParser) setUser(e entry) error {
	return p.setOwner(e.value, func(o, given *gateway.Owner) { o.UID = given.UID })
}

func (p *processParser) setGroup(e entry) error {
	return p.setOwner(":"+e.value, func(o, given *gateway.Owner) { o.GID = given.GID })
}

func (p *processParser) addGroup(e entry) error {
	given, err := gateway.ParseOwner(":" + e.value)
	if err == nil {
		p.config.Process.Groups = append(p.config.Process.Groups, given.GID)
	}
	return err
}

func (p *processParser) setOwner(text string, take func(o, given *gateway.Owner)) error {
	given, err := gateway.ParseOwner(text)
	if err != nil {
		return err
	}
	proc := &p.config.Process
	if proc.Owner == nil {
		proc.Owner = &gateway.Owner{UID: -1, GID: -1}
	}
	take(proc.Owner, given)
	return nil
}

func (p *processParser) setUmask(e entry) error {
	mode, err := strconv.ParseUint(e.value, 8, 32)
	if err != nil || mode > 0o777 {
		return fmt.Errorf("%q is no mode: it has three digits from 0 to 7, such as 027", e.value)
	}
	p.config.Process.Umask = int(mode)
	return nil
}

func (p *processParser) setDir(e entry) error {
	info, err := os.Stat(e.value)
	if err == nil && !info.IsDir() {
		err = fmt.Errorf("%s is no directory", e.value)
	}
	p.config.Process.Dir = e.value
	return err
}

func (p *processParser) setEnv(e entry) error {
	name, _, ok := strings.Cut(e.value, "=")
	if !ok || name == "" {
		return errors.New("it needs NAME=VALUE")
	}
	p.config.Process.Env = append(p.config.Process.Env, e.value)
	p.config.Gateway.CGI.Env = append(p.config.Gateway.CGI.Env, e.value)
	return nil
}

// setEnvDir reads the files of a directory as envdir of daemontools does: blanks at the end are not part of a value, a zero
// byte is a new line in it, and an empty file takes the variable away.
func (p *processParser) setEnvDir(e entry) error {
	files, err := os.ReadDir(e.value)
	if err != nil {
		return err
	}
	for _, f := range files {
		if strings.HasPrefix(f.Name(), ".") || strings.Contains(f.Name(), "=") {
			continue
		}
		data, err := os.ReadFile(filepath.Join(e.value, f.Name()))
		if err != nil {
			return err
		}
		line, _, _ := strings.Cut(string(data), "\n")
		variable := entry{value: f.Name() + "=" + strings.ReplaceAll(strings.TrimRight(line, " \t\r"), "\x00", "\n")}
		if len(data) == 0 {
			variable.value = f.Name()
			p.setUnenv(variable) //nolint:errcheck // a name without a = is one
			continue
		}
		if err := p.setEnv(variable); err != nil {
			return err
		}
	}
	return nil
}

func (p *processParser) setUnenv(e entry) error {
	if strings.Contains(e.value, "=") {
		return errors.New("it needs a NAME")
	}
	p.config.Process.Env = append(p.config.Process.Env, e.value)
	return nil
}

func (p *processParser) setStrict(e entry) error {
	yes := parseBool(e.value)
	p.strict = &yes
	return nil
}
