package config

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"strings"
	"syscall"
	"time"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/config/syntax"
)

// daemonParser parses the options for daemons, apps and mules.
type daemonParser struct {
	*parserState
	legions *legionParser

	stopGrace time.Duration // of all daemons; 0: each its own
	apps      []appSpec
	mules     []muleSpec
	isolate   daemons.Isolation
	muleTouch []string // touch-mules-reload
}

// options returns the option definitions for daemons, apps and mules.
func (p *daemonParser) options() []option {
	return append([]option{
		{name: "attach-daemon", help: "COMMAND: a program that is kept running on every node", group: groupDaemons, kind: kindList, set: p.setDaemon},
		{name: "legion-attach-daemon", help: "NAME COMMAND: a program that runs only where the legion's lord is", group: groupDaemons, kind: kindList, set: p.legionDaemon(false)},
		{name: "smart-attach-daemon", help: "PIDFILE[,TRIES] COMMAND: the same for a program that goes to the background and writes PIDFILE", group: groupDaemons, kind: kindList, set: p.setSmartDaemon},
		{name: "legion-smart-attach-daemon", help: "NAME PIDFILE[,TRIES] COMMAND: the same, only where the legion's lord is", group: groupDaemons, kind: kindList, set: p.legionDaemon(true)},
		{name: "app", help: "name=NAME,cmd=COMMAND[,proto=http|uwsgi|fastcgi|scgi][,mount=/PREFIX][,ready=/PATH][,instances=N][,touch=FILE]: an application: a program that is kept running, and gets the requests below PREFIX. It listens on the unix socket that is %(sock) in COMMAND, and COHORT_SOCKET in its environment. With ready it gets none before it answers PATH well. instances: that many processes; they are exchanged one after the other when FILE is touched, and when this line has changed", group: groupDaemons, kind: kindList, template: true, set: p.setApp},
		{name: "mule", help: "name=NAME,cmd=COMMAND[,instances=N][,queue=100]: a program that is kept running and gets the messages of the action mule:NAME, each of which goes to one of its processes: whoever connects to the unix socket that is %(sock) in COMMAND, and COHORT_SOCKET in its environment, reads one message. queue: so many may wait", group: groupDaemons, kind: kindList, template: true, set: p.setMule},
		{name: "touch-mules-reload", help: "FILE: when it is touched new processes take the place of those of all mules, one after the other", group: groupDaemons, kind: kindList, set: appendString(&p.muleTouch)},
		{name: "daemons-stop-grace", help: "TIME: from SIGTERM to SIGKILL of every daemon, and of commands that run once; a daemon of a legion has at most the stop-grace of legion-timing", group: groupDaemons, defaultText: "3s", set: setPositiveDuration(&p.stopGrace)},
		{name: pidNamespace, help: "auto|off|on: have the kernel kill daemons together with their guardian, those in the background too; needs CAP_SYS_ADMIN. Inside they have other pids: a pidfile that a daemon writes is of no use outside. auto: only daemons of legions, but for smart ones and those that share a legion with one. on: all daemons, and no start where it is not possible. Hooks are outside", group: groupDaemons, defaultText: "auto", set: p.setIsolation},
	}, p.extendedOptions()...)
}

// defaultStopGrace is how long uWSGI waits for a daemon before it kills it (core/daemons.c).
const defaultStopGrace = 3 * time.Second

const pidNamespace = "daemon-pid-namespace"

var errSmartDaemonSyntax = errors.New("the command is missing: write PIDFILE[,TRIES] COMMAND")

func (p *daemonParser) setDaemon(e entry) error { return p.addDaemon(e, "", e.value) }

func (p *daemonParser) setSmartDaemon(e entry) error { return p.addSmartDaemon(e, "", e.value) }

func (p *daemonParser) legionDaemon(smart bool) func(entry) error {
	return func(e entry) error {
		l, rest, err := p.legions.cutLegion(e.value)
		switch {
		case err != nil:
			return err
		case smart:
			return p.addSmartDaemon(e, l.Name, rest)
		}
		return p.addDaemon(e, l.Name, rest)
	}
}

func (p *daemonParser) addSmartDaemon(e entry, legion, rest string) error {
	file, command := cutWord(rest)
	if command == "" {
		return errSmartDaemonSyntax
	}
	tries := 10
	if name, number, given := strings.Cut(file, ","); given {
		n, err := parseIntInRange(number, 1, 1_000_000)
		if err != nil {
			return err
		}
		file, tries = name, n
	}
	if file == "" {
		return errSmartDaemonSyntax
	}
	if err := p.addDaemon(e, legion, command); err != nil {
		return err
	}
	d := p.lastDaemon()
	d.Pidfile, d.Freq = file, tries
	return nil
}

func (p *daemonParser) addDaemon(e entry, legion, command string) error {
	if command == "" {
		return errors.New("the command is missing")
	}
	p.config.Daemons = append(p.config.Daemons, daemons.Daemon{
		Name:       p.daemonName(command),
		Command:    command,
		Legion:     legion,
		StopSignal: syscall.SIGTERM,
		StopGrace:  defaultStopGrace,
		Where:      e.position.String(),
	})
	return nil
}

// daemonName is the name of the program, with a number from the second one on.
func (p *daemonParser) daemonName(command string) string {
	return uniqueName(programName(command, "daemon"), p.hasDaemon)
}

// programName is the name of a command's program, or another word where it has none.
func programName(command, fallback string) string {
	for rest := command; rest != ""; {
		var w string
		w, rest = cutWord(rest)
		if strings.Contains(w, "=") || w == "exec" {
			continue
		}
		if base := path.Base(strings.Trim(w, `"'`)); syntax.IsName(base) {
			return base
		}
		break
	}
	return fallback
}

// uniqueName is a name that is not taken yet.
func uniqueName(name string, taken func(string) bool) string {
	free := name
	for n := 2; taken(free); n++ {
		free = fmt.Sprintf("%s-%d", name, n)
	}
	return free
}

func (p *daemonParser) hasDaemon(name string) bool {
	for _, d := range p.config.Daemons {
		if d.Name == name {
			return true
		}
	}
	return false
}

func (p *daemonParser) setIsolation(e entry) error {
	for _, i := range []daemons.Isolation{daemons.IsolateAuto, daemons.IsolateOff, daemons.IsolateOn} {
		if e.value == i.String() {
			p.isolate = i
			return nil
		}
	}
	return fmt.Errorf("%q is none of auto, off and on", e.value)
}

func (p *daemonParser) finishDaemons() {
	p.config.StopGrace = cmp.Or(p.stopGrace, defaultStopGrace)
	for i := range p.config.Daemons {
		d := &p.config.Daemons[i]
		d.StopGrace = cmp.Or(p.stopGrace, d.StopGrace)
		outside := d.Pidfile != "" || d.Isolate == daemons.IsolateOff
		switch {
		case d.Isolate == daemons.IsolateOff:
		case d.Legion == "" && p.isolate == daemons.IsolateAuto:
			d.Isolate = daemons.IsolateOff // it may write a pidfile of which we do not know
		default:
			d.Isolate = p.isolate
		}
		if p.isolate == daemons.IsolateOn && outside {
			p.fail(p.seen[pidNamespace], fmt.Errorf("%s: on does not go with the pidfile of %s (%s): pids inside are others. Write auto", pidNamespace, d.Name, d.Where))
		}
	}
}
