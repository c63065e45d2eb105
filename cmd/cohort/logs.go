package main

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"sync"

	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/logger"
)

// logs are a node's log and the files that it and that of requests go to.
type logs struct {
	cfg     *config.Config
	resumed bool // an earlier program of the node had them
	*slog.Logger
	standard *logger.Log
	files    []*logger.Log
	requests io.Writer // nil: they are in the log
	missed   []error   // why a log is where an earlier program has left it
}

// openLogs begins the log that the node has until it is who it is to be.
func openLogs(cfg *config.Config, resumed bool) (*logs, error) {
	standard := logger.Standard(cfg.Logs.Files.Lost)
	l := &logs{cfg: cfg, resumed: resumed, Logger: newLog(standard, cfg), standard: standard}
	standard.Tell = l.Warn
	if o := cfg.Process.Owner; o != nil && os.Getuid() == 0 {
		cfg.Logs.Files.Owner = &logger.Owner{UID: o.UID, GID: o.GID} // who the node is to be must be able to open it anew
	}
	return l, l.move("logto", cfg.Logs.File)
}

// settle opens what is to belong to who the node is now.
func (l *logs) settle() error {
	l.cfg.Logs.Files.Owner = nil
	if err := l.move("logto2", l.cfg.Logs.Second); err != nil {
		return err
	}
	before := io.Writer(l.standard)
	if len(l.files) > 0 {
		before = l.files[0]
	}
	lines, err := l.lines("logger", l.cfg.Logs.Lines, before)
	if lines != nil {
		l.Logger = newLog(lines, l.cfg)
		for _, f := range lines.Logs {
			f.Tell = l.Warn
		}
	}
	if err != nil {
		return err
	}
	lines, err = l.lines("req-logger", l.cfg.Logs.Requests, before)
	if lines != nil {
		for _, f := range lines.Logs {
			f.Tell = l.Warn
		}
		l.requests = lines
	}
	return err
}

// lines opens the loggers of a plan, if it has something to say.
func (l *logs) lines(option string, plan logger.Plan, before io.Writer) (*logger.Lines, error) {
	if plan.IsEmpty() {
		return nil, nil
	}
	lines, err := plan.Open(l.cfg.Logs.Files, before, l.files)
	if err != nil {
		return nil, l.miss(option, err)
	}
	l.files = append(l.files, lines.Logs...)
	for _, err := range lines.Away {
		l.Warn("lines are lost until somebody takes them", "option", option, "err", err)
	}
	return lines, nil
}

// move has the log go on in a file.
func (l *logs) move(option, path string) error {
	if path == "" {
		return nil
	}
	l.flush() // what was logged before goes to where the standard error was
	f, err := logger.Open(path, l.cfg.Logs.Files, true)
	if err != nil {
		return l.miss(option, err)
	}
	for _, old := range l.files { // logto, when logto2 follows
		old.Close()
	}
	l.files = []*logger.Log{f}
	l.Logger = newLog(f, l.cfg)
	f.Tell = l.Warn
	return nil
}

// miss gives no error where a node that lives already cannot open a log: it goes on where it was, since that is still the
// standard error.
func (l *logs) miss(option string, err error) error {
	err = fmt.Errorf("%s: %w", option, err)
	if !l.resumed {
		return err
	}
	l.missed = append(l.missed, err)
	l.Error("log not opened, it goes on where it was", "err", err)
	return nil
}

// flush has all on its way that was logged so far, as far as somebody takes it.
func (l *logs) flush() {
	var all sync.WaitGroup
	for _, f := range append([]*logger.Log{l.standard}, l.files...) {
		all.Go(f.Flush)
	}
	all.Wait()
}

// reopen is for who has moved the files away.
func (l *logs) reopen() error { return l.anew((*logger.Log).Reopen) }

// rotate moves them away first.
func (l *logs) rotate() error { return l.anew((*logger.Log).Rotate) }

func (l *logs) anew(open func(*logger.Log) error) error {
	all := append(slices.Clone(l.missed), make([]error, len(l.files))...)
	var opened sync.WaitGroup
	for i, f := range l.files { // beside each other: a disk that hangs takes its time
		opened.Go(func() { all[len(l.missed)+i] = open(f) })
	}
	opened.Wait()
	err := errors.Join(all...)
	if err != nil {
		l.Error("not all logs were opened anew", "err", err)
	} else {
		l.Info("logs opened anew", "files", len(l.files))
	}
	return err
}
