package alarm

import (
	"bytes"
	"context"
	"log/slog"
	"slices"

	"github.com/cohortd/cohort/internal/alarm/report"
)

// rawLineKey is the log attribute that holds a preformatted line: an access log entry or a line of daemon output.
const quoted = "line"

// WrapLogHandler returns a handler that passes records to the given handler and raises the alarms of matching log
// rules. A record with a "line" attribute is matched by that attribute alone. Other records are matched in slog's text
// format, without the timestamp.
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

// logHook is a slog.Handler that also matches each record against the log rules.
type ear struct {
	slog.Handler              // the wrapped handler
	text         slog.Handler // formats records and writes them to matcher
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
		e.text.Handle(ctx, r) //nolint:errcheck // logMatcher.Write never fails
	}
	return err
}

func (e ear) WithAttrs(attrs []slog.Attr) slog.Handler {
	return ear{e.Handler.WithAttrs(attrs), e.text.WithAttrs(attrs), e.lines}
}

func (e ear) WithGroup(name string) slog.Handler {
	return ear{e.Handler.WithGroup(name), e.text.WithGroup(name), e.lines}
}

// logMatcher is a writer that raises alarms for the lines that match a log rule.
type lines struct{ system *System }

func (l *lines) Write(line []byte) (int, error) {
	l.hear(string(bytes.TrimSuffix(line, []byte("\n"))))
	return len(line), nil
}

func (l *lines) hear(line string) {
	var done []string // alarms that this line has already raised, or is exempt from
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
				l.system.Raise(name, report.Event{Kind: "log", Text: line, Key: Key("log", line)}) //nolint:errcheck // the name was validated with the configuration
			}
		}
	}
}
