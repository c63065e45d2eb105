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

// Config is what the ini says of alarms.
type Config struct {
	Alarms []Spec
	Lines  []Line        // in their order
	Freq   time.Duration // how long an event that was told is only counted; 0: 3 s
	Size   int           // most bytes of a message, which is cut there; 0: 8 KiB
	Hooks  []Hook

	Thresholds []Threshold
	Files      []File
}

func (c Config) withDefaults() Config {
	c.Freq = cmp.Or(c.Freq, 3*time.Second)
	c.Size = cmp.Or(c.Size, 8<<10)
	return c
}

// Mask puts a mark in the place of what nobody may read of an alarm, a command or a rule: values with the name of a secret.
func Mask(text, mark string) string { return report.Mask(text, mark) }

// Line raises alarms when a line of the log matches.
type Line struct {
	Alarms  []string
	Pattern *regexp.Regexp
	Not     bool // a line that matches does not raise these alarms by the patterns after this one
}

// Hook raises an alarm where a legion has a hook.
type Hook struct {
	Legion string
	Kind   string // lord, unlord, join, node-joined, node-left, setup, death
	Alarm  string // empty: the text goes to the log
	Text   string
}

// ParseHook reads NAME MESSAGE.
func ParseHook(text string) (Hook, error) {
	name, message, _ := strings.Cut(strings.TrimSpace(text), " ")
	message = strings.TrimSpace(message)
	if name == "" || message == "" {
		return Hook{}, errors.New("it needs the name of an alarm and a message")
	}
	return Hook{Alarm: name, Text: message}, nil
}

// Kinds of events that alarms can listen to.
const (
	Panic       = "panic"            // a bug of cohort met by a request
	ServerError = "5xx"              // an answer with such a status
	Deadline    = "deadline"         // a request that took too long
	DaemonCrash = "daemon-crash"     // a daemon ended by itself
	DaemonLoop  = "daemon-crashloop" // it does so again and again
	QuorumLost  = "quorum-lost"      // nobody can agree on lords or caches
	Backlog     = "backlog"          // clients wait, and further ones are turned away
	ServerDown  = "upstream-down"    // a server behind does not answer
	Lord        = "lord"             // this node became lord
	Unlord      = "unlord"           // this node is lord no more
	NodeJoined  = "node-joined"      // another node can be reached
	NodeLeft    = "node-left"        // and no more
)

// Errors are the kinds that an error tracker is for.
func Errors() []string {
	return []string{Panic, ServerError, Deadline, DaemonCrash, DaemonLoop, QuorumLost}
}

// Kinds are all of them.
func Kinds() []string {
	return append(Errors(), Backlog, ServerDown, Lord, Unlord, NodeJoined, NodeLeft)
}

func levelOf(kind string) report.Level {
	switch {
	case slices.Contains(Errors(), kind):
		return report.Error
	case kind == Lord, kind == NodeJoined:
		return report.Info
	}
	return report.Warning
}

// ParseKinds reads KIND,...; errors, all and none stand for several. They come in the order of Kinds.
func ParseKinds(list string) ([]string, error) {
	var kinds []string
	for word := range strings.SplitSeq(list, ",") {
		switch word = strings.TrimSpace(word); {
		case word == "errors":
			kinds = append(kinds, Errors()...)
		case word == "all":
			kinds = append(kinds, Kinds()...)
		case word == "none":
		case slices.Contains(Kinds(), word):
			kinds = append(kinds, word)
		default:
			return nil, fmt.Errorf("there is no event %q, but %s, and errors, all and none", word, strings.Join(Kinds(), ", "))
		}
	}
	return slices.DeleteFunc(Kinds(), func(k string) bool { return !slices.Contains(kinds, k) }), nil
}

// Spec is one alarm of the ini.
type Spec struct {
	Name   string
	Action string
	To     string   // the machine that is told, if any
	On     []string // kinds of events that raise it

	open    func(outlet) tell
	secrets []string // that are part of it
}

// Parse reads NAME ACTION:ARGS.
func Parse(text string) (Spec, error) {
	name, deed, _ := strings.Cut(strings.TrimSpace(text), " ")
	action, args, _ := strings.Cut(strings.TrimSpace(deed), ":")
	if name == "" || action == "" || strings.Contains(name, ":") {
		return Spec{}, errors.New("it needs NAME ACTION:ARGS, such as: ops smtp://mail.example.com;mail_to=ops@example.com")
	}
	build := actions()[action]
	if build == nil {
		return Spec{}, fmt.Errorf("there is no action %q of alarms, but log, cmd, http, https, curl, smtp, smtps, airbrake and sentry", action)
	}
	s, err := build(args)
	if err != nil {
		return Spec{}, fmt.Errorf("%s: %w", action, err)
	}
	s.Name, s.Action = name, action
	return s, nil
}
