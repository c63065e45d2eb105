package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode"

	"golang.org/x/sys/unix"
)

// console serializes the output of "cohort dev" and optionally colors it.
type screen struct {
	mu      sync.Mutex
	out     io.Writer
	colours bool
}

// newConsole returns a console that writes to out. It uses color if out is a terminal and NO_COLOR is not set
// (no-color.org).
func newScreen(out io.Writer) *screen {
	s := &screen{out: out}
	if f, ok := out.(*os.File); ok && os.Getenv("NO_COLOR") == "" && os.Getenv("TERM") != "dumb" {
		_, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS)
		s.colours = err == nil
	}
	return s
}

func (s *screen) say(format string, args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fmt.Fprintf(s.out, format, args...)
}

const (
	red    = 31
	yellow = 33
	grey   = 90
)

// nodeLabel returns the node's name in that node's color.
func (s *screen) paint(node string) string {
	n, _ := strconv.Atoi(strings.TrimLeft(node, "n")) // n1, n2, n3
	return s.in(34+n%3, node)                         // blue, magenta or cyan, which differ from the warning colors
}

func (s *screen) in(colour int, text string) string {
	if !s.colours {
		return text
	}
	return fmt.Sprintf("\x1b[%dm%s\x1b[0m", colour, text)
}

// logPrinter is a writer that parses a node's JSON log and prints it in a readable form.
type follower struct {
	node   string
	screen *screen
	half   []byte   // incomplete last line
	said   []string // most recent lines that were not log records
	ready  bool     // the node has logged that it is ready
}

// maxPlainLines is the number of non-log lines that are kept for error messages.
const mostSaid = 20

// maxLineBytes is the length at which an unterminated line is flushed.
const longest = 1 << 20

// Write implements io.Writer. It is not safe for concurrent use.
func (f *follower) Write(b []byte) (int, error) {
	f.half = append(f.half, b...)
	for {
		line, rest, found := bytes.Cut(f.half, []byte{'\n'})
		if !found {
			if len(f.half) > longest {
				f.flush()
			}
			return len(b), nil
		}
		f.show(line)
		f.half = append(f.half[:0], rest...)
	}
}

// flush prints any incomplete last line.
func (f *follower) flush() {
	if len(f.half) > 0 {
		f.show(f.half)
		f.half = nil
	}
}

func (f *follower) show(line []byte) {
	r, ok := parseRecord(line)
	if !ok {
		text := strings.TrimSpace(string(line))
		if text == "" {
			return
		}
		f.said = append(f.said, text)
		f.said = f.said[max(0, len(f.said)-mostSaid):]
		f.screen.say("%s %s  %s\n", strings.Repeat(" ", len(clockFormat)), f.screen.paint(f.node), text)
		return
	}
	f.ready = f.ready || r.message == "node ready"
	f.screen.say("%s %s  %s\n", f.screen.in(grey, r.clock()), f.screen.paint(f.node), r.text(f.screen))
}

// logRecord is a parsed line of a node's JSON log.
type record struct {
	at             time.Time
	level, message string
	facts          []fact
}

type fact struct{ key, value string }

// parseRecord parses a JSON log line and preserves the order of its attributes. Only the first time, level and msg are
// treated as slog's built-in keys; later ones are ordinary attributes.
func parseRecord(line []byte) (r record, ok bool) {
	d := json.NewDecoder(bytes.NewReader(line))
	d.UseNumber()
	if t, err := d.Token(); err != nil || t != json.Delim('{') {
		return r, false
	}
	for i := 0; d.More(); i++ {
		key, err := d.Token()
		if err != nil {
			return r, false
		}
		var value any
		if err := d.Decode(&value); err != nil {
			return r, false
		}
		switch text, _ := value.(string); {
		case key == "time" && i == 0:
			r.at, _ = time.Parse(time.RFC3339Nano, text) // an invalid time is shown as midnight
		case key == "level" && r.level == "":
			r.level = text
		case key == "msg" && r.message == "":
			r.message = text
		default:
			r.facts = append(r.facts, fact{fmt.Sprint(key), inWords(value)})
		}
	}
	return r, r.message != ""
}

func inWords(value any) string {
	switch v := value.(type) {
	case string:
		if v == "" || strings.ContainsFunc(v, func(r rune) bool { return r == ' ' || r == '"' || !unicode.IsPrint(r) }) {
			return strconv.Quote(v)
		}
		return v
	case []any:
		var words []string
		for _, one := range v {
			words = append(words, inWords(one))
		}
		return strings.Join(words, ",")
	}
	return fmt.Sprint(value)
}

const clockFormat = "15:04:05.000"

func (r record) clock() string { return r.at.Format(clockFormat) }

// format returns the message and its attributes. It omits the node attribute, which the line's prefix already shows.
func (r record) text(s *screen) string {
	var b strings.Builder
	switch r.level {
	case "WARN":
		b.WriteString(s.in(yellow, r.level) + " ")
	case "ERROR":
		b.WriteString(s.in(red, r.level) + " ")
	}
	if r.message == "daemon output" {
		return b.String() + r.fact("daemon") + " | " + r.fact("line")
	}
	b.WriteString(r.message)
	node := false
	for _, f := range r.facts {
		if f.key == "node" && !node {
			node = true
			continue
		}
		fmt.Fprintf(&b, "  %s=%s", f.key, f.value)
	}
	return b.String()
}

func (r record) fact(key string) string {
	for _, f := range r.facts {
		if f.key == key {
			return f.value
		}
	}
	return ""
}
