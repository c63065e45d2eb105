package config

import (
	"errors"
	"fmt"
	"os/user"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/config/syntax"
)

// extendedOptions makes the rows of daemons of which more is to be said than their command.
func (p *daemonParser) extendedOptions() []option {
	rows := []option{
		{name: "attach-control-daemon", help: "COMMAND: as attach-daemon, and the node stops when it ends", set: p.setControlDaemon},
		{name: "attach-daemon2", help: "cmd=COMMAND[,name=NAME][,legion=NAME][,uid=USER][,gid=GROUP][,chdir=DIRECTORY][,env=NAME=VALUE;...][,stopsignal=TERM][,touch=FILE;...][,control=yes][,pidfile=FILE[,freq=N][,daemonize=yes]]: as attach-daemon. touch: a new process takes the place of the old one when a file is touched. control: the node stops when it ends. pidfile: it goes to the background and writes FILE; with daemonize it does not, and the node writes FILE", set: p.setKeyedDaemon},
		{name: "legion-attach-daemon2", help: "NAME cmd=COMMAND[,...]: the same, only where the legion's lord is", set: p.setKeyedLegionDaemon},
		{name: "smart-attach-daemon2", help: "PIDFILE[,TRIES] COMMAND: a program that stays in the foreground, for which the node writes PIDFILE", set: func(e entry) error { return p.addForegroundDaemon(e, "", e.value) }},
		{name: "legion-smart-attach-daemon2", help: "NAME PIDFILE[,TRIES] COMMAND: the same, only where the legion's lord is", set: p.setForegroundLegionDaemon},
	}
	for i := range rows {
		rows[i].group, rows[i].kind = groupDaemons, kindList
	}
	return rows
}

func (p *daemonParser) setControlDaemon(e entry) error {
	err := p.addDaemon(e, "", e.value)
	if err == nil {
		p.lastDaemon().Vital = true
	}
	return err
}

func (p *daemonParser) lastDaemon() *daemons.Daemon {
	return &p.config.Daemons[len(p.config.Daemons)-1]
}

func (p *daemonParser) setForegroundLegionDaemon(e entry) error {
	l, rest, err := p.legions.cutLegion(e.value)
	if err != nil {
		return err
	}
	return p.addForegroundDaemon(e, l.Name, rest)
}

// addForegroundDaemon adds one whose pidfile the node writes. Nobody looks at the file then, so TRIES have no meaning.
func (p *daemonParser) addForegroundDaemon(e entry, legion, rest string) error {
	file, command := cutWord(rest)
	file, _, _ = strings.Cut(file, ",")
	if file == "" || command == "" {
		return errSmartDaemonSyntax
	}
	if err := p.addDaemon(e, legion, command); err != nil {
		return err
	}
	wrapWithPidfile(p.lastDaemon(), file)
	return nil
}

// wrapWithPidfile has a daemon's shell write its number, which must be the one that others know it by.
func wrapWithPidfile(d *daemons.Daemon, file string) {
	d.Command = "echo $$ >" + daemons.Quote(file) + "; exec /bin/sh -c " + daemons.Quote(d.Command)
	d.Isolate = daemons.IsolateOff
}

func (p *daemonParser) setKeyedLegionDaemon(e entry) error {
	l, rest, err := p.legions.cutLegion(e.value)
	if err != nil {
		return err
	}
	return p.addKeyedDaemon(e, l.Name, rest)
}

func (p *daemonParser) setKeyedDaemon(e entry) error { return p.addKeyedDaemon(e, "", e.value) }

// daemonKeys is a daemon as its keys have it.
type daemonKeys struct {
	command, name, legion, pidfile, freq, uid, gid, dir, env, signal, touch string

	control, foreground bool
}

// ignoredDaemonKeys are those of uWSGI that change nothing here: a daemon that is in the ini as before goes on when that is read
// again, whoever fails waits longer each time, reads from /dev/null, and all processes of a daemon are stopped.
var ignoredDaemonKeys = map[string]bool{"reloadsignal": true, "reload_signal": true, "max_throttle": true, "stdin": true, "notifypid": true, "ns_pid": true}

func (p *daemonParser) addKeyedDaemon(e entry, legion, value string) error {
	pairs, err := parsePairs(value)
	if err != nil {
		return fmt.Errorf("%w; a comma of the command itself needs a backslash before it", err)
	}
	k := daemonKeys{legion: legion}
	texts := map[string]*string{
		"cmd": &k.command, "command": &k.command, "exec": &k.command, "name": &k.name, "legion": &k.legion, "pidfile": &k.pidfile, "freq": &k.freq,
		"uid": &k.uid, "gid": &k.gid, "chdir": &k.dir, "env": &k.env, "stopsignal": &k.signal, "stop_signal": &k.signal, "touch": &k.touch,
	}
	flags := map[string]*bool{"control": &k.control, "daemonize": &k.foreground, "daemon": &k.foreground}
	for _, kv := range pairs {
		switch {
		case texts[kv.key] != nil:
			*texts[kv.key] = kv.value
		case flags[kv.key] != nil:
			*flags[kv.key] = parseBool(kv.value)
		case ignoredDaemonKeys[kv.key]:
			p.notice(e.position, "%s: %s has no effect: see attach-daemon2 in parity.md", e.key, kv.key)
		default:
			return fmt.Errorf("%q is none of cmd, name, legion, uid, gid, chdir, env, stopsignal, touch, control, pidfile, freq and daemonize", kv.key)
		}
	}
	if err := p.addDaemon(e, k.legion, k.command); err != nil {
		return err
	}
	err = p.applyKeys(p.lastDaemon(), k)
	if err != nil {
		p.config.Daemons = p.config.Daemons[:len(p.config.Daemons)-1]
	}
	return err
}

// applyKeys gives a new daemon what its keys say.
func (p *daemonParser) applyKeys(d *daemons.Daemon, k daemonKeys) (err error) {
	switch {
	case k.legion != "" && k.control:
		return errors.New("control is for daemons of no legion: a node that is not lord runs none of its daemons")
	case k.legion != "" && k.touch != "":
		return errors.New("touch is for daemons of no legion: legion-touch-exec = NAME FILE COMMAND runs what makes this one read its files again")
	case k.foreground && k.pidfile == "":
		return errors.New("daemonize needs pidfile=FILE")
	}
	if k.legion != "" {
		if _, err := p.legions.find(k.legion); err != nil {
			return err
		}
	}
	if k.name != "" {
		if err := p.rename(d, k.name); err != nil {
			return err
		}
	}
	if k.signal != "" {
		if d.StopSignal, err = parseSignal(k.signal); err != nil {
			return err
		}
	}
	if k.freq != "" {
		if d.Freq, err = parseIntInRange(k.freq, 1, 1_000_000); err != nil {
			return fmt.Errorf("freq: %w", err)
		}
	}
	if d.Manner.As, err = lookupCredential(k.uid, k.gid); err != nil {
		return err
	}
	if d.Manner.Env, err = parseEnvList(k.env); err != nil {
		return err
	}
	d.Manner.Dir, d.Vital = k.dir, k.control
	if k.touch != "" {
		d.Group, d.Touch = d.Name, strings.Split(k.touch, ";")
	}
	if d.Pidfile = k.pidfile; k.foreground {
		d.Pidfile = ""
		wrapWithPidfile(d, k.pidfile)
	}
	return nil
}

func (p *daemonParser) rename(d *daemons.Daemon, name string) error {
	switch old := d.Name; {
	case !syntax.IsName(name):
		return fmt.Errorf("%q is no name: use letters, digits, and . - _ between them", name)
	case old != name && p.hasDaemon(name):
		return fmt.Errorf("there is a daemon %q already: give this one another name", name)
	}
	d.Name = name
	return nil
}

// parseSignal takes a number or a name, with SIG or without.
func parseSignal(text string) (syscall.Signal, error) {
	name := "SIG" + strings.TrimPrefix(strings.ToUpper(text), "SIG")
	if n, err := strconv.Atoi(text); err == nil && n > 0 && n <= 64 {
		return syscall.Signal(n), nil
	} else if s := unix.SignalNum(name); s != 0 {
		return s, nil
	}
	return 0, fmt.Errorf("%q is no signal: write its name, such as INT, or its number", text)
}

func parseEnvList(text string) ([]string, error) {
	if text == "" {
		return nil, nil
	}
	all := strings.Split(text, ";")
	for _, v := range all {
		if strings.Index(v, "=") < 1 {
			return nil, fmt.Errorf("env: %q is not NAME=VALUE", v)
		}
	}
	return all, nil
}

// lookupCredential is a user with its groups, or with the group alone that is given.
func lookupCredential(name, group string) (*syscall.Credential, error) {
	if name == "" && group == "" {
		return nil, nil
	}
	if name == "" {
		return nil, errors.New("gid needs uid=USER")
	}
	u, err := user.Lookup(name)
	if err != nil {
		u, err = user.LookupId(name)
	}
	switch {
	case err == nil:
	case group == "" || !isNumericID(name):
		return nil, fmt.Errorf("there is no user %q", name)
	default:
		u = &user.User{Uid: name} // a number that has no name here
	}
	var all []string
	if group == "" {
		group = u.Gid
		if all, err = u.GroupIds(); err != nil {
			return nil, fmt.Errorf("the groups of %s: %w", name, err)
		}
	} else if g, err := user.LookupGroup(group); err == nil {
		group = g.Gid
	}
	ids := make([]uint32, 0, len(all)+2)
	for _, text := range append([]string{u.Uid, group}, all...) {
		id, err := strconv.ParseUint(text, 10, 32)
		if err != nil {
			return nil, fmt.Errorf("there is no group %q", text)
		}
		ids = append(ids, uint32(id))
	}
	return &syscall.Credential{Uid: ids[0], Gid: ids[1], Groups: ids[2:]}, nil
}

func isNumericID(text string) bool {
	_, err := strconv.ParseUint(text, 10, 32)
	return err == nil
}
