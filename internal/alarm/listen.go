package alarm

import (
	"bytes"
	"context"
	"log/slog"
	"slices"

	"github.com/cohortd/cohort/internal/alarm/report"
)

// quoted is the attribute of a record that has a line from elsewhere: a request in the form of log-format, or what a daemon
// said.
const quoted = "line"

// Listen is a log whose lines raise alarms, where the ini wants that. A line from elsewhere is looked at as it was; others
// as they stand in the log, from their level on.
func (s *System) Listen(to slog.Handler) slog.Handler {
	if len(s.cfg.Lines) == 0 {
		return to
	}
	lines := &lines{s}
	text := slog.NewTextHandler(lines, &slog.HandlerOptions{Level: slog.LevelDebug, ReplaceAttr: func(groups []string, a slog.Attr) slog.Attr {
		if len(groups) == 0 && a.Key == slog.TimeKey {
			return slog.Attr{}
		}
		return a
	}})
	return ear{to, text, lines}
}

// ear is a log with somebody who listens.
type ear struct {
	slog.Handler              // the log
	text         slog.Handler // writes the same to lines
	lines        *lines
}

func (e ear) Handle(ctx context.Context, r slog.Record) error {
	err := e.Handler.Handle(ctx, r)
	whole := true
	r.Attrs(func(a slog.Attr) bool {
		if a.Key == quoted {
			whole = false
			e.lines.hear(a.Value.String())
		}
		return whole
	})
	if whole {
		e.text.Handle(ctx, r) //nolint:errcheck // lines take everything
	}
	return err
}

func (e ear) WithAttrs(attrs []slog.Attr) slog.Handler {
	return ear{e.Handler.WithAttrs(attrs), e.text.WithAttrs(attrs), e.lines}
}

func (e ear) WithGroup(name string) slog.Handler {
	return ear{e.Handler.WithGroup(name), e.text.WithGroup(name), e.lines}
}

// lines raises alarms for lines that match.
type lines struct{ system *System }

func (l *lines) Write(line []byte) (int, error) {
	l.hear(string(bytes.TrimSuffix(line, []byte("\n"))))
	return len(line), nil
}

func (l *lines) hear(line string) {
	var done []string // alarms that this line has raised, or is not to raise
	for _, rule := range l.system.cfg.Lines {
		if !rule.Pattern.MatchString(line) {
			continue
		}
		for _, name := range rule.Alarms {
			if slices.Contains(done, name) {
				continue
			}
			done = append(done, name)
			if !rule.Not {
				l.system.Raise(name, report.Event{Kind: "log", Text: line, Key: Key("log", line)}) //nolint:errcheck // config has checked the name
			}
		}
	}
}
