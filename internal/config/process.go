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
func (r *processParser) options() []option {
	c := r.config
	return append([]option{
		{name: "node", help: "NAME: name of this node", group: groupNode, value: "host name", set: word(&c.Node)},
		{name: "data", help: "DIR: where everything is kept that must outlive a restart", group: groupNode, value: "./cohort-data/NODE if it is there, else $COHORT_DATA", set: text(&c.Data)},
		{name: "strict", help: "no: mistakes in names of options are only warned of; yes: they stop the node in [uwsgi] too", group: groupNode, kind: yesNo, first: true, set: r.setStrict},
		{name: "plugin", aliases: []string{"plugins", "need-plugin", "need-plugins"}, help: "NAME,...: accepted; all that cohort can do is built in", group: groupNode, kind: list, idle: true, set: setPlugins},
		{name: "master", help: "accepted; a node is always its own master", group: groupNode, kind: yesNo, idle: true, set: ignore},
		{name: "die-on-term", help: "accepted; SIGTERM always stops a node", group: groupNode, kind: yesNo, idle: true, set: ignore},
	}, r.processOptions()...)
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
func (r *processParser) processOptions() []option {
	p := &r.config.Process
	p.Umask = -1
	return []option{
		{name: "uid", aliases: []string{"immediate-uid"}, help: "USER: become this user at the start, which takes root, when all addresses are bound. Its groups are those that it has, or gid", group: groupNode, set: r.setUser},
		{name: "gid", aliases: []string{"immediate-gid"}, help: "GROUP: the same with the group", group: groupNode, set: r.setGroup},
		{name: "add-gid", help: "GROUP: uid is in this group, too", group: groupNode, kind: list, set: r.addGroup},
		{name: "umask", help: "MODE: take these rights from all files that are made, such as 027", group: groupNode, set: r.setUmask},
		{name: "chdir", aliases: []string{"chdir2", "force-cwd"}, help: "DIRECTORY: go there at the start: relative names of files begin there, and so do daemons and hooks. Certificates and data are where the node was started", group: groupNode, set: r.setDir},
		{name: "pidfile", aliases: []string{"safe-pidfile"}, help: "FILE: has the number of the node's process while it runs; written before the node becomes uid", group: groupNode, set: text(&p.PIDFile)},
		{name: "pidfile2", aliases: []string{"safe-pidfile2"}, help: "FILE: the same, written as uid, which can take it away at the end", group: groupNode, set: text(&p.SecondPID)},
		{name: "master-fifo", help: "FILE: a pipe that asks the node for something, a letter for each: r reload, q stop, s status; see running.md. Of several a digit chooses the one that is read", group: groupNode, kind: list, set: r.addFIFO},
		{name: "vacuum", help: "accepted; a node always takes its sockets and pidfiles away", group: groupNode, kind: yesNo, idle: true, set: ignore},
		{name: "touch-gracefully-stop", help: "FILE: when it is touched the node stops, as by SIGTERM", group: groupNode, kind: list, set: add(&p.TouchStop)},
		{name: "touch-reload", aliases: []string{"touch-workers-reload", "touch-chain-reload", "fs-reload", "fs-brutal-reload"}, help: "FILE: when it is touched the ini is read again, as by `cohort reload`", group: groupNode, kind: list, set: add(&p.TouchReload)},
		{name: "env", help: "NAME=VALUE: a variable for daemons, hooks and CGI scripts", group: groupNode, kind: list, set: r.setEnv},
		{name: "envdir", aliases: []string{"early-envdir"}, help: "DIRECTORY: each file in it is such a variable: its name, and its first line as the value", group: groupNode, kind: list, set: r.setEnvDir},
		{name: "unenv", help: "NAME: take this variable from daemons and hooks", group: groupNode, kind: list, set: r.setUnenv},
	}
}

func (r *processParser) addFIFO(e entry) error {
	all := &r.config.Process.FIFO
	if len(*all) == 10 {
		return errors.New("there are ten of them already, which a digit can choose from")
	}
	*all = append(*all, e.value)
	return nil
}

func (r *processParser) setUser(e entry) error {
	return r.setOwner(e.value, func(o, given *gateway.Owner) { o.UID = given.UID })
}

func (r *processParser) setGroup(e entry) error {
	return r.setOwner(":"+e.value, func(o, given *gateway.Owner) { o.GID = given.GID })
}

func (r *processParser) addGroup(e entry) error {
	given, err := gateway.ParseOwner(":" + e.value)
	if err == nil {
		r.config.Process.Groups = append(r.config.Process.Groups, given.GID)
	}
	return err
}

func (r *processParser) setOwner(text string, take func(o, given *gateway.Owner)) error {
	given, err := gateway.ParseOwner(text)
	if err != nil {
		return err
	}
	p := &r.config.Process
	if p.Owner == nil {
		p.Owner = &gateway.Owner{UID: -1, GID: -1}
	}
	take(p.Owner, given)
	return nil
}

func (r *processParser) setUmask(e entry) error {
	mode, err := strconv.ParseUint(e.value, 8, 32)
	if err != nil || mode > 0o777 {
		return fmt.Errorf("%q is no mode: it has three digits from 0 to 7, such as 027", e.value)
	}
	r.config.Process.Umask = int(mode)
	return nil
}

func (r *processParser) setDir(e entry) error {
	info, err := os.Stat(e.value)
	if err == nil && !info.IsDir() {
		err = fmt.Errorf("%s is no directory", e.value)
	}
	r.config.Process.Dir = e.value
	return err
}

func (r *processParser) setEnv(e entry) error {
	name, _, ok := strings.Cut(e.value, "=")
	if !ok || name == "" {
		return errors.New("it needs NAME=VALUE")
	}
	r.config.Process.Env = append(r.config.Process.Env, e.value)
	r.config.Gateway.CGI.Env = append(r.config.Gateway.CGI.Env, e.value)
	return nil
}

// setEnvDir reads the files of a directory as envdir of daemontools does: blanks at the end are not part of a value, a zero
// byte is a new line in it, and an empty file takes the variable away.
func (r *processParser) setEnvDir(e entry) error {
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
			r.setUnenv(variable) //nolint:errcheck // a name without a = is one
			continue
		}
		if err := r.setEnv(variable); err != nil {
			return err
		}
	}
	return nil
}

func (r *processParser) setUnenv(e entry) error {
	if strings.Contains(e.value, "=") {
		return errors.New("it needs a NAME")
	}
	r.config.Process.Env = append(r.config.Process.Env, e.value)
	return nil
}

func (r *processParser) setStrict(e entry) error {
	yes := parseFlag(e.value)
	r.strict = &yes
	return nil
}
