package health

import (
	"cmp"
	"fmt"
	"log/slog"
	"regexp"
	"time"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/host"
)

// The facts about a daemon that this package decides. Status, events, alarms, metrics and the log use these names.
const (
	DaemonExited    = "daemon-exited"    // it exited although cohort did not stop it, or it failed to start
	DaemonCrashLoop = "daemon-crashloop" // crashLoopRuns runs in a row have failed
	DaemonUnhealthy = "daemon-unhealthy" // it was healthy and now fails its check, its application failed to load, or its guardian has died
	DaemonKilled    = "daemon-killed"    // it did not exit in time after its stop signal
)

const (
	guardianDied = "its guardian has died"
	// outputTags is the number of recent lines of output that an alarm includes.
	outputTags = 3
)

// plainExit matches the exit reasons that are safe to record. Any other is the error of a failed start, which may
// quote the command.
var plainExit = regexp.MustCompile(`^(exit status \d+|signal: [a-zA-Z0-9/ -]+( \(core dumped\))?|` + guardianDied + `)$`)

// ReportKills returns a function that publishes each daemon that had to be killed. A Monitor could miss these, because
// the status of a daemon disappears with its guardian.
func ReportKills(publish func(host.Event)) daemons.KillFunc {
	return func(d daemons.Status, grace time.Duration) {
		grace = grace.Round(100 * time.Millisecond)
		publish(host.Event{
			Kind:    DaemonKilled,
			Legion:  d.Legion,
			Daemon:  d.Name,
			Epoch:   d.Epoch,
			Record:  true,
			Detail:  fmt.Sprintf("still running %v after its stop signal", grace),
			Level:   slog.LevelWarn,
			Message: "daemon did not stop in time and was killed",
			Attrs:   []any{"after", grace},
		})
	}
}

// event returns an event about the daemon, for the history and with the tags of an alarm.
func (w *watchedDaemon) event(kind string) host.Event {
	e := host.Event{
		Kind:   kind,
		Legion: w.legion,
		Daemon: w.name,
		Epoch:  w.record.Epoch,
		Record: true,
		Level:  slog.LevelWarn,
		Tags:   map[string]string{},
	}

	for i, line := range w.status.LastLines[max(len(w.status.LastLines)-outputTags, 0):] {
		e.Tags[fmt.Sprintf("output_%d", i+1)] = line
	}
	return e
}

// exitEvent returns the event for an unplanned exit. It raises an alarm only if the previous exit was at least
// stableUptime ago, so that a daemon that keeps exiting does not raise one for each run.
func (w *watchedDaemon) exitEvent(now time.Time) host.Event {
	e := w.event(DaemonExited)
	exit := w.status.LastExit
	if w.record.guardianDied {
		exit = guardianDied
	}

	e.Message = "daemon exited"
	e.Attrs = []any{"exit", exit}
	e.Detail = cmp.Or(plainExit.FindString(exit), "see the node's log")
	if now.Sub(w.exitedAt) >= stableUptime {
		e.Text = fmt.Sprintf("daemon %s exited: %s", w.name, exit)
	}
	w.exitedAt = now
	return e
}

// faultEvents returns the event for a change of the daemon's fault since the last call, if there was one.
func (w *watchedDaemon) faultEvents() []host.Event {
	kind, text := w.record.fault()
	if kind == w.published {
		return nil
	}

	e := w.event(kind)
	e.Attrs = []any{"reason", text}
	switch kind {
	case DaemonCrashLoop:
		e.Message = "daemon is in a crash loop"
		e.Text = fmt.Sprintf("daemon %s is in a crash loop: %s", w.name, text)
	case DaemonUnhealthy:
		e.Message = "daemon is unhealthy"
		e.Text = fmt.Sprintf("daemon %s is unhealthy: %s", w.name, text)
	default:
		e = host.Event{Kind: "daemon-recovered", Legion: w.legion, Daemon: w.name, Message: "daemon is no longer unhealthy"}
	}

	w.published = kind
	return []host.Event{e}
}
