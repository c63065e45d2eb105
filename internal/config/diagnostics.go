package config

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"strings"

	"github.com/cohortd/cohort/internal/sys/redact"
)

// commandLine is used as the file name of options given on the command line.
const commandLine = "command line"

// Error is a configuration error with the position at which it occurred.
type Error struct {
	File string   // file name as given, or "command line"
	Line int      // 1-based line or argument number; 0 for the whole file
	From []string // include chain as "file:line", innermost first; empty for the main file
	Err  error
}

func (e *Error) Error() string {
	text := fmt.Sprintf("%s: %v", position{e.File, e.Line}, redact.Error(e.Err))
	if len(e.From) > 0 {
		text += " (included by " + strings.Join(e.From, ", by ") + ")"
	}
	return text
}

func (e *Error) Unwrap() error { return e.Err }

// position is a file name and line number in the configuration.
type position struct {
	file string
	line int
}

func (p position) String() string {
	if p.line == 0 || p.file == commandLine {
		return p.file
	}
	return fmt.Sprintf("%s:%d", p.file, p.line)
}

// pendingNotice is a warning that has not yet been sorted into Config.Notices.
type pendingNotice struct {
	position
	text string
}

// diagnostics collects the errors and notices of one Load. It also records the order in which files were opened, to
// sort them.
type diagnostics struct {
	errs     []*Error
	notices  []pendingNotice
	reported map[string]bool // topics already reported by failOnce or noticeOnce

	mainFile   position            // the main file, or the command line if there is none
	fileOrder  map[string]int      // the order in which files were opened
	includedAt map[string]position // where each file was first included
}

func newDiagnostics() *diagnostics {
	return &diagnostics{
		reported:   map[string]bool{},
		mainFile:   position{file: commandLine},
		fileOrder:  map[string]int{},
		includedAt: map[string]position{},
	}
}

func (d *diagnostics) fail(at position, err error) {
	d.errs = append(d.errs, &Error{File: at.file, Line: at.line, Err: err})
}

// failOnce records an error unless the same topic was already reported.
func (d *diagnostics) failOnce(topic string, at position, err error) {
	if !d.reported[topic] {
		d.reported[topic] = true
		d.fail(at, err)
	}
}

func (d *diagnostics) notice(at position, format string, args ...any) {
	d.notices = append(d.notices, pendingNotice{at, fmt.Sprintf(format, args...)})
}

// noticeOnce records a notice unless the same topic was already reported.
func (d *diagnostics) noticeOnce(topic string, at position, format string, args ...any) {
	if d.reported[topic] {
		return
	}
	d.reported[topic] = true
	d.notice(at, format, args...)
}

// includeChain returns the positions of the include directives that led to file, innermost first.
func (d *diagnostics) includeChain(file string) (chain []string) {
	for range maxIncludeDepth {
		at, found := d.includedAt[file]
		if !found || at.file == commandLine {
			break
		}
		chain = append(chain, at.String())
		file = at.file
	}
	return chain
}

func (d *diagnostics) comparePositions(a, b position) int {
	return cmp.Or(cmp.Compare(d.fileRank(a.file), d.fileRank(b.file)), cmp.Compare(a.line, b.line))
}

func (d *diagnostics) fileRank(file string) int {
	rank, found := d.fileOrder[file]
	switch {
	case file == commandLine:
		return math.MaxInt
	case !found:
		return -1
	}
	return rank
}

// readError wraps a file error and removes its path, because the caller's message already names the file.
func readError(err error) error {
	var pathErr *fs.PathError
	if errors.As(err, &pathErr) {
		return fmt.Errorf("cannot be read: %w", pathErr.Err)
	}
	return fmt.Errorf("cannot be read: %w", err)
}
