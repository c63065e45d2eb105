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

// uwsgiGrace is how long uWSGI waits for a daemon before it kills it (core/daemons.c).
const uwsgiGrace = 3 * time.Second

const pidNamespace = "daemon-pid-namespace"

var errNoBackground = errors.New("the command is missing: write PIDFILE[,TRIES] COMMAND")

func (r *reader) setDaemon(e entry) error { return r.addDaemon(e, "", e.value) }

func (r *reader) setSmartDaemon(e entry) error { return r.addSmartDaemon(e, "", e.value) }

func (r *reader) legionDaemon(smart bool) func(entry) error {
	return func(e entry) error {
		l, rest, err := r.legionOf(e.value)
		switch {
		case err != nil:
			return err
		case smart:
			return r.addSmartDaemon(e, l.Name, rest)
		}
		return r.addDaemon(e, l.Name, rest)
	}
}

func (r *reader) addSmartDaemon(e entry, legion, rest string) error {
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

func (r *reader) addDaemon(e entry, legion, command string) error {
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
func (r *reader) daemonName(command string) string {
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

func (r *reader) hasDaemon(name string) bool {
	for _, d := range r.config.Daemons {
		if d.Name == name {
			return true
		}
	}
	return false
}

func (r *reader) setIsolation(e entry) error {
	for _, i := range []daemons.Isolation{daemons.IsolateAuto, daemons.IsolateOff, daemons.IsolateOn} {
		if e.value == i.String() {
			r.isolate = i
			return nil
		}
	}
	return fmt.Errorf("%q is none of auto, off and on", e.value)
}

func (r *reader) finishDaemons() {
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
