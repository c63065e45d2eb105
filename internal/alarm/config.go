package alarm

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/internal/alarm/report"
)

// Config holds the alarm options.
type Config struct {
	Alarms          []Spec
	LogRules        []LogRule     // evaluated in order
	Freq            time.Duration // initial interval in which duplicates of an event are only counted; default 3 s
	MaxMessageBytes int           // longer messages are truncated; default 8 KiB
	Hooks           []LegionHook

	Thresholds []Threshold
	FDSources  []FDSource
}

func (c Config) withDefaults() Config {
	c.Freq = cmp.Or(c.Freq, 3*time.Second)
	c.MaxMessageBytes = cmp.Or(c.MaxMessageBytes, 8<<10)
	return c
}

// Mask replaces with mark every value in text whose name suggests a secret. It is meant for displaying alarm
// definitions, commands and rules.
func Mask(text, mark string) string { return report.Mask(text, mark) }

// LogRule raises alarms when a log line matches a pattern.
type LogRule struct {
	Alarms  []string
	Pattern *regexp.Regexp
	Exclude bool // a matching line is exempt from later rules for these alarms
}

// LegionHook raises an alarm when a legion event occurs.
type LegionHook struct {
	Legion string
	Kind   string // "lord", "unlord", "join", "node-joined", "node-left", "setup" or "death"
	Alarm  string // if empty, Text is logged instead
	Text   string
}

// ParseHook parses the argument of an alarm hook, "NAME MESSAGE".
func ParseHook(text string) (LegionHook, error) {
	name, message, _ := strings.Cut(strings.TrimSpace(text), " ")
	message = strings.TrimSpace(message)
	if name == "" || message == "" {
		return LegionHook{}, errors.New("expected an alarm name and a message")
	}
	return LegionHook{Alarm: name, Text: message}, nil
}

// The kinds of events that alarms can subscribe to.
const (
	Panic           = "panic"            // a request handler panicked
	ServerError     = "5xx"              // a response had a 5xx status
	Deadline        = "deadline"         // a request exceeded its deadline
	DaemonCrash     = "daemon-crash"     // a daemon exited unexpectedly
	DaemonCrashLoop = "daemon-crashloop" // a daemon is crashing repeatedly
	QuorumLost      = "quorum-lost"      // a Raft group cannot commit
	HealthProblem   = "health-problem"   // cohort status reports a new problem
	HealthCleared   = "health-cleared"   // such a problem has ended
	Backlog         = "backlog"          // a listen queue is full
	UpstreamDown    = "upstream-down"    // an upstream server does not respond
	Lord            = "lord"             // this node became lord
	Unlord          = "unlord"           // this node stopped being lord
	NodeJoined      = "node-joined"      // another node became reachable
	NodeLeft        = "node-left"        // another node became unreachable
)

// ErrorKinds returns the event kinds that are errors. Error trackers subscribe to them by default.
func ErrorKinds() []string {
	return []string{Panic, ServerError, Deadline, DaemonCrash, DaemonCrashLoop, QuorumLost, HealthProblem}
}

// Kinds returns all event kinds.
func Kinds() []string {
	return append(ErrorKinds(), HealthCleared, Backlog, UpstreamDown, Lord, Unlord, NodeJoined, NodeLeft)
}

func levelOf(kind string) report.Level {
	switch {
	case slices.Contains(ErrorKinds(), kind):
		return report.Error
	case kind == Lord, kind == NodeJoined, kind == HealthCleared:
		return report.Info
	}
	return report.Warning
}

// ParseKinds parses a comma-separated list of event kinds, which may include the shorthands "errors", "all" and "none".
// The result has no duplicates and is in the order of Kinds.
func ParseKinds(list string) ([]string, error) {
	var kinds []string
	for word := range strings.SplitSeq(list, ",") {
		switch word = strings.TrimSpace(word); {
		case word == "errors":
			kinds = append(kinds, ErrorKinds()...)
		case word == "all":
			kinds = append(kinds, Kinds()...)
		case word == "none":
		case slices.Contains(Kinds(), word):
			kinds = append(kinds, word)
		default:
			return nil, fmt.Errorf("unknown event %q; expected %s, errors, all or none", word, strings.Join(Kinds(), ", "))
		}
	}
	return slices.DeleteFunc(Kinds(), func(k string) bool { return !slices.Contains(kinds, k) }), nil
}

// Spec is the parsed definition of one alarm.
type Spec struct {
	Name        string
	Action      string
	Destination string   // host that receives the messages, if any
	Events      []string // kinds of events that raise the alarm

	newSender func(senderDeps) sendFunc
	secrets   []string // credentials in the definition, which are redacted from messages
}

// Parse parses the value of the alarm option, "NAME ACTION:ARGS".
func Parse(text string) (Spec, error) {
	name, definition, _ := strings.Cut(strings.TrimSpace(text), " ")
	action, args, _ := strings.Cut(strings.TrimSpace(definition), ":")
	if name == "" || action == "" || strings.Contains(name, ":") {
		return Spec{}, errors.New("expected NAME ACTION:ARGS, such as: ops smtp://mail.example.com;mail_to=ops@example.com")
	}
	build := actionParsers()[action]
	if build == nil {
		return Spec{}, fmt.Errorf("unknown alarm action %q; expected log, cmd, http, https, curl, smtp, smtps, airbrake or sentry", action)
	}
	s, err := build(args)
	if err != nil {
		return Spec{}, fmt.Errorf("%s: %w", action, err)
	}
	s.Name, s.Action = name, action
	return s, nil
}
