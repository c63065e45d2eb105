package alarm

import (
	"bytes"
	"context"
	"log/slog"
	"slices"

	"github.com/cohortd/cohort/internal/telemetry/alarm/report"
)

// rawLineKey is the log attribute that holds a preformatted line: an access log entry or a line of daemon output.
const rawLineKey = "line"

// WrapLogHandler returns a handler that passes records to the given handler and raises the alarms of matching log
// rules. A record with a "line" attribute is matched by that attribute alone. Other records are matched in slog's text
// format, without the timestamp.
func (mgr *Manager) WrapLogHandler(next slog.Handler) slog.Handler {
	if len(mgr.cfg.LogRules) == 0 {
		return next
	}

	matcher := &logMatcher{mgr}
	text := slog.NewTextHandler(matcher, &slog.HandlerOptions{
		Level: slog.LevelDebug,
		ReplaceAttr: func(groups []string, a slog.Attr) slog.Attr {
			if len(groups) == 0 && a.Key == slog.TimeKey {
				return slog.Attr{}
			}
			return a
		},
	})
	return logHook{next, text, matcher}
}

// logHook is a slog.Handler that also matches each record against the log rules.
type logHook struct {
	slog.Handler              // the wrapped handler
	text         slog.Handler // formats records and writes them to matcher
	matcher      *logMatcher
}

func (h logHook) Handle(ctx context.Context, r slog.Record) error {
	err := h.Handler.Handle(ctx, r)
	whole := true
	r.Attrs(func(a slog.Attr) bool {
		if a.Key == rawLineKey {
			whole = false
			h.matcher.match(a.Value.String())
		}
		return whole
	})

	if whole {
		h.text.Handle(ctx, r) // logMatcher.Write never fails
	}
	return err
}

func (h logHook) WithAttrs(attrs []slog.Attr) slog.Handler {
	return logHook{h.Handler.WithAttrs(attrs), h.text.WithAttrs(attrs), h.matcher}
}

func (h logHook) WithGroup(name string) slog.Handler {
	return logHook{h.Handler.WithGroup(name), h.text.WithGroup(name), h.matcher}
}

// logMatcher is a writer that raises alarms for the lines that match a log rule.
type logMatcher struct{ system *Manager }

func (l *logMatcher) Write(line []byte) (int, error) {
	l.match(string(bytes.TrimSuffix(line, []byte("\n"))))
	return len(line), nil
}

func (l *logMatcher) match(line string) {
	var done []string // alarms that this line has already raised, or is exempt from
	for _, rule := range l.system.cfg.LogRules {
		if !rule.Pattern.MatchString(line) {
			continue
		}
		for _, name := range rule.Alarms {
			if slices.Contains(done, name) {
				continue
			}
			done = append(done, name)
			if !rule.Exclude {
				l.system.Raise(name, report.Event{Kind: "log", Text: line, Key: DedupKey("log", line)}) // the name was validated with the configuration
			}
		}
	}
}
