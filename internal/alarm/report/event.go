// Package report puts events into the words of error trackers: Airbrake and Errbit in their old and their new format, and
// whatever takes what Sentry takes.
//
// Each format is a function from an Event to the body of a request. Nothing is sent here and nothing is kept.
package report

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Event is something that people are to hear of.
type Event struct {
	Kind     string // in a word: panic, 5xx, daemon-crash
	Text     string // in a sentence
	Own      bool   // Text is somebody's own words, which need nothing beside them
	Level    Level
	At       time.Time
	Key      string // events with the same one are the same; empty: Kind and Text tell
	Repeated int    // how often the same has happened since it was told last

	Node    string // its name
	Version string // of the program
	Where   string // "file:line" of the rule that it is about
	Stack   []Frame
	Request *Request // nil: it is about none
	Tags    map[string]string
}

// Level is how bad it is, in a word that all trackers know.
type Level string

// The levels, the worst first.
const (
	Error   Level = "error"
	Warning Level = "warning"
	Info    Level = "info"
)

// Frame is a line of a stack. The innermost stands first.
type Frame struct {
	Function string `json:"function"`
	File     string `json:"file"`
	Line     int    `json:"line"`
}

// Request is the one that an event is about.
type Request struct {
	Method string            `json:"method"`
	URL    string            `json:"url"`
	Client string            `json:"client,omitempty"` // address
	Header map[string]string `json:"header,omitempty"`
}

// Same is what two events have in common that are the same.
func (e Event) Same() string { return cmp.Or(e.Key, e.Kind+" "+e.Text) }

// Message is the event in a sentence, with how often it came.
func (e Event) Message() string {
	if e.Repeated == 0 {
		return e.Text
	}
	return e.Text + " (repeated " + times(e.Repeated) + ")"
}

// Line is all of it that fits into a line, for those who are told nothing else.
func (e Event) Line() string {
	if e.Request == nil || e.Own {
		return e.Message()
	}
	return fmt.Sprintf("%s [%s %s from %s]", e.Message(), e.Request.Method, e.Request.URL, e.Request.Client)
}

func times(n int) string {
	if n == 1 {
		return "once"
	}
	return strconv.Itoa(n) + " times"
}

// trace is the stack. Trackers want one, and put together what has the same: where there is none, the rule stands in.
func (e Event) trace() []Frame {
	if len(e.Stack) > 0 {
		return e.Stack
	}
	file, line, _ := cutLast(e.Where, ":")
	n, _ := strconv.Atoi(line) // 0 where no line is known
	return []Frame{{Function: e.Kind, File: cmp.Or(file, "cohort"), Line: n}}
}

func cutLast(s, sep string) (before, after string, found bool) {
	i := strings.LastIndex(s, sep)
	if i < 0 {
		return s, "", false
	}
	return s[:i], s[i+len(sep):], true
}
