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
	apps      []app
	mules     []mule
	isolate   daemons.Isolation
	muleTouch []string // touch-mules-reload
}

// options returns the option definitions for daemons, apps and mules.
func (r *daemonParser) options() []option {
	return append([]option{
		{name: "attach-daemon", help: "COMMAND: a program that is kept running on every node", group: groupDaemons, kind: list, set: r.setDaemon},
		{name: "legion-attach-daemon", help: "NAME COMMAND: a program that runs only where the legion's lord is", group: groupDaemons, kind: list, set: r.legionDaemon(false)},
		{name: "smart-attach-daemon", help: "PIDFILE[,TRIES] COMMAND: the same for a program that goes to the background and writes PIDFILE", group: groupDaemons, kind: list, set: r.setSmartDaemon},
		{name: "legion-smart-attach-daemon", help: "NAME PIDFILE[,TRIES] COMMAND: the same, only where the legion's lord is", group: groupDaemons, kind: list, set: r.legionDaemon(true)},
		{name: "app", help: "name=NAME,cmd=COMMAND[,proto=http|uwsgi|fastcgi|scgi][,mount=/PREFIX][,ready=/PATH][,instances=N][,touch=FILE]: an application: a program that is kept running, and gets the requests below PREFIX. It listens on the unix socket that is %(sock) in COMMAND, and COHORT_SOCKET in its environment. With ready it gets none before it answers PATH well. instances: that many processes; they are exchanged one after the other when FILE is touched, and when this line has changed", group: groupDaemons, kind: list, template: true, set: r.setApp},
		{name: "mule", help: "name=NAME,cmd=COMMAND[,instances=N][,queue=100]: a program that is kept running and gets the messages of the action mule:NAME, each of which goes to one of its processes: whoever connects to the unix socket that is %(sock) in COMMAND, and COHORT_SOCKET in its environment, reads one message. queue: so many may wait", group: groupDaemons, kind: list, template: true, set: r.setMule},
		{name: "touch-mules-reload", help: "FILE: when it is touched new processes take the place of those of all mules, one after the other", group: groupDaemons, kind: list, set: add(&r.muleTouch)},
		{name: "daemons-stop-grace", help: "TIME: from SIGTERM to SIGKILL of every daemon, and of commands that run once; a daemon of a legion has at most the stop-grace of legion-timing", group: groupDaemons, value: "3s", set: positive(&r.stopGrace)},
		{name: pidNamespace, help: "auto|off|on: have the kernel kill daemons together with their guardian, those in the background too; needs CAP_SYS_ADMIN. Inside they have other pids: a pidfile that a daemon writes is of no use outside. auto: only daemons of legions, but for smart ones and those that share a legion with one. on: all daemons, and no start where it is not possible. Hooks are outside", group: groupDaemons, value: "auto", set: r.setIsolation},
	}, r.keyedOptions()...)
}

// uwsgiGrace is how long uWSGI waits for a daemon before it kills it (core/daemons.c).
const uwsgiGrace = 3 * time.Second

const pidNamespace = "daemon-pid-namespace"

var errNoBackground = errors.New("the command is missing: write PIDFILE[,TRIES] COMMAND")

func (r *daemonParser) setDaemon(e entry) error { return r.addDaemon(e, "", e.value) }

func (r *daemonParser) setSmartDaemon(e entry) error { return r.addSmartDaemon(e, "", e.value) }

func (r *daemonParser) legionDaemon(smart bool) func(entry) error {
	return func(e entry) error {
		l, rest, err := r.legions.legionOf(e.value)
		switch {
		case err != nil:
			return err
		case smart:
			return r.addSmartDaemon(e, l.Name, rest)
		}
		return r.addDaemon(e, l.Name, rest)
	}
}

func (r *daemonParser) addSmartDaemon(e entry, legion, rest string) error {
	file, command := cutWord(rest)
	if command == "" {
		return errNoBackground
	}
	tries := 10
	if name, number, given := strings.Cut(file, ","); given {
		n, err := parseCount(number, 1, 1_000_000)
		if err != nil {
			return err
		}
		file, tries = name, n
	}
	if file == "" {
		return errNoBackground
	}
	if err := r.addDaemon(e, legion, command); err != nil {
		return err
	}
	d := r.lastDaemon()
	d.Pidfile, d.Freq = file, tries
	return nil
}

func (r *daemonParser) addDaemon(e entry, legion, command string) error {
	if command == "" {
		return errors.New("the command is missing")
	}
	r.config.Daemons = append(r.config.Daemons, daemons.Daemon{
		Name:       r.daemonName(command),
		Command:    command,
		Legion:     legion,
		StopSignal: syscall.SIGTERM,
		StopGrace:  uwsgiGrace,
		Where:      e.place.String(),
	})
	return nil
}

// daemonName is the name of the program, with a number from the second one on.
func (r *daemonParser) daemonName(command string) string {
	return numbered(programOf(command, "daemon"), r.hasDaemon)
}

// programOf is the name of a command's program, or another word where it has none.
func programOf(command, otherwise string) string {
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
	return otherwise
}

// numbered is a name that is not taken yet.
func numbered(name string, taken func(string) bool) string {
	free := name
	for n := 2; taken(free); n++ {
		free = fmt.Sprintf("%s-%d", name, n)
	}
	return free
}

func (r *daemonParser) hasDaemon(name string) bool {
	for _, d := range r.config.Daemons {
		if d.Name == name {
			return true
		}
	}
	return false
}

func (r *daemonParser) setIsolation(e entry) error {
	for _, i := range []daemons.Isolation{daemons.IsolateAuto, daemons.IsolateOff, daemons.IsolateOn} {
		if e.value == i.String() {
			r.isolate = i
			return nil
		}
	}
	return fmt.Errorf("%q is none of auto, off and on", e.value)
}

func (r *daemonParser) finishDaemons() {
	r.config.StopGrace = cmp.Or(r.stopGrace, uwsgiGrace)
	for i := range r.config.Daemons {
		d := &r.config.Daemons[i]
		d.StopGrace = cmp.Or(r.stopGrace, d.StopGrace)
		outside := d.Pidfile != "" || d.Isolate == daemons.IsolateOff
		switch {
		case d.Isolate == daemons.IsolateOff:
		case d.Legion == "" && r.isolate == daemons.IsolateAuto:
			d.Isolate = daemons.IsolateOff // it may write a pidfile of which we do not know
		default:
			d.Isolate = r.isolate
		}
		if r.isolate == daemons.IsolateOn && outside {
			r.fail(r.seen[pidNamespace], fmt.Errorf("%s: on does not go with the pidfile of %s (%s): pids inside are others. Write auto", pidNamespace, d.Name, d.Where))
		}
	}
}
