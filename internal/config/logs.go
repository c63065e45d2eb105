package config

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/cohortd/cohort/internal/logger"
	"github.com/cohortd/cohort/router"
)

// logParser parses the options for logging.
type logParser struct {
	*parserState
}

// Logs is where a node's log goes, and that of requests.
type Logs struct {
	File     string        // opened as who has started the node; empty: the standard error
	Second   string        // the same, opened as who the node has become
	Lines    logger.Plan   // of the log
	Requests logger.Plan   // of the lines of log-format; an empty one: they are in the log
	Files    logger.Config // of all of them
	Touch    []string      // files; when one is touched all logs are opened anew
	Rotate   []string      // files; when one is touched files of logs are put aside
}

// options makes the rows of the files of logs.
func (p *logParser) options() []option {
	l := &p.config.Logs
	rows := []option{
		{name: "logto", help: "FILE: log there, and not on the standard error; opened before the node becomes uid. HOST:PORT is logger = socket:HOST:PORT", set: p.logTo(&l.File)},
		{name: "logto2", help: "FILE: the same, opened as uid: so the node can open it anew", set: p.logTo(&l.Second)},
		{name: "logger", help: "[NAME ]file:FILE|syslog[:IDENT[,FACILITY]]|rsyslog:HOST[:PORT][,IDENT]|socket:HOST:PORT|stdio: log there, and nowhere else. With a NAME only what log-route sends there", kind: kindList, priority: true, set: addLogger(&l.Lines)},
		{name: "req-logger", aliases: []string{"logger-req"}, help: "KIND[:ARGS]: the same for the lines of requests", kind: kindList, priority: true, set: addLogger(&l.Requests)},
		{name: "log-syslog", help: "[IDENT]: as logger = syslog:IDENT", priority: true, set: addLoggerOf(&l.Lines, "syslog:")},
		{name: "log-socket", help: "HOST:PORT: as logger = socket:HOST:PORT", priority: true, set: addLoggerOf(&l.Lines, "socket:")},
		{name: "log-route", help: "NAME REGEXP: lines of the log that match go to the logger of that name, and not to those without one", kind: kindList, set: p.addRoute(&l.Lines)},
		{name: "log-req-route", help: "NAME REGEXP: the same for the lines of requests", kind: kindList, set: p.addRoute(&l.Requests)},
		{name: "log-encoder", help: "json|format|prefix|suffix|nl|gzip|compress[:NAME] ARGS: change each line on its way to all loggers, or to that of the name. The text of json and format has ${msg}, ${msgnl}, ${unix}, ${millis}, ${micros}, ${strftime:FORMAT} in it", kind: kindList, set: p.addEncoder(&l.Lines)},
		{name: "log-prefix", help: "TEXT: before each line of the log, with - behind it", set: func(e entry) error { return p.addEncoder(&l.Lines)(entry{value: "prefix " + e.value + " - "}) }},
		{name: "log-req-encoder", help: "KIND[:NAME] ARGS: the same for the lines of requests", kind: kindList, set: p.addEncoder(&l.Requests)},
		{name: "log-drain", help: "REGEXP: leave lines of the log out that match", kind: kindList, set: addPattern(&l.Lines.Drop)},
		{name: "log-filter", help: "REGEXP: leave all others out", kind: kindList, set: addPattern(&l.Lines.Only)},
		{name: "log-json", help: "log a JSON object for each line", kind: kindBool, set: setBool(&p.config.LogJSON)},
		{name: "log-debug", help: "log why things happen too, not only what", kind: kindBool, set: setBool(&p.config.LogDebug)},
		{name: "log-maxsize", help: "SIZE: put a log aside that gets larger, and begin a new one", defaultText: "none", set: setSize(&l.Files.MaxSize, math.MaxInt)},
		{name: "log-backupname", help: "FILE: where log-maxsize puts logto, instead of the one that is there", defaultText: "NAME.SECONDS", set: setString(&l.Files.Backup)},
		{name: "logfile-chmod", help: "MODE: rights of the files of logs, such as 640", defaultText: "640 for new ones", set: setLogMode(&l.Files.Mode)},
		{name: "touch-logreopen", help: "FILE: when it is touched all logs are opened anew, as by SIGUSR2", kind: kindList, set: appendString(&l.Touch)},
		{name: "touch-logrotate", help: "FILE: when it is touched, files of logs are put aside, as by log-maxsize, and new ones begun", kind: kindList, set: appendString(&l.Rotate)},
		{name: "log-reopen", help: "accepted; a reload opens logs anew", kind: kindBool, noOp: true, set: ignore},
	}
	for i := range rows {
		rows[i].group = groupLogs
	}
	return rows
}

// logTo takes an address, too, as uWSGI does.
func (p *logParser) logTo(file *string) func(entry) error {
	return func(e entry) error {
		if strings.Contains(e.value, ":") && !strings.Contains(e.value, "/") {
			return addLoggerOf(&p.config.Logs.Lines, "socket:")(e)
		}
		*file = e.value
		return nil
	}
}

func addLogger(p *logger.Plan) func(entry) error { return addLoggerOf(p, "") }

// addLoggerOf puts the kind of the logger before what an option says.
func addLoggerOf(p *logger.Plan, kind string) func(entry) error {
	return func(e entry) error {
		l, err := logger.ParseLogger(kind + e.value)
		if err != nil {
			return err
		}
		if l.Name != "" && p.Named(l.Name) {
			return fmt.Errorf("there is a logger %q already", l.Name)
		}
		p.Loggers = append(p.Loggers, l)
		return nil
	}
}

func (p *logParser) addRoute(plan *logger.Plan) func(entry) error {
	return func(e entry) error {
		name, pattern := cutWord(e.value)
		if pattern == "" {
			return errors.New("it needs the name of a logger and a regular expression")
		}
		if err := p.findLogger(plan, name); err != nil {
			return err
		}
		is, err := router.Matcher(pattern)
		plan.Routes = append(plan.Routes, logger.Route{Name: name, Is: is})
		return err
	}
}

func (p *logParser) addEncoder(plan *logger.Plan) func(entry) error {
	return func(e entry) error {
		encoder, err := logger.ParseEncoder(e.value)
		if err == nil && encoder.For != "" {
			err = p.findLogger(plan, encoder.For)
		}
		plan.Encoders = append(plan.Encoders, encoder)
		return err
	}
}

// findLogger sees to it that a plan has a logger of that name. Lines of requests may go to any; uWSGI knows only those of
// its own lines there.
func (p *logParser) findLogger(plan *logger.Plan, name string) error {
	if plan.Named(name) {
		return nil
	}
	all := p.config.Logs.Lines.Loggers
	i := slices.IndexFunc(all, func(l logger.Logger) bool { return l.Name == name })
	if i < 0 {
		return fmt.Errorf("there is no logger %q: add logger = %s KIND:ARGS", name, name)
	}
	plan.Loggers = append(plan.Loggers, all[i])
	return nil
}

func addPattern(p *[]logger.Pattern) func(entry) error {
	return func(e entry) error {
		is, err := router.Matcher(e.value)
		*p = append(*p, is)
		return err
	}
}

func setLogMode(p *fs.FileMode) func(entry) error {
	return func(e entry) error {
		mode, err := strconv.ParseUint(e.value, 8, 32)
		if err != nil || mode > 0o777 || mode&0o200 == 0 {
			return fmt.Errorf("%q is no mode for a log: it has three digits from 0 to 7, such as 640, and lets the node write", e.value)
		}
		*p = fs.FileMode(mode)
		return nil
	}
}
