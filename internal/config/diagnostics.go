package config

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"strings"
)

// commandLine stands where a file name would, for options given after the file.
const commandLine = "command line"

// Error is a mistake in a file of options, at the place where it was made.
type Error struct {
	File string   // as it was given, or "command line"
	Line int      // from 1, on the command line the word behind the file; 0 is the whole file
	From []string // "file:line" of what included the file, the nearest first; none for that of the command line
	Err  error
}

func (e *Error) Error() string {
	text := fmt.Sprintf("%s: %v", position{e.File, e.Line}, e.Err)
	if len(e.From) > 0 {
		text += " (included by " + strings.Join(e.From, ", by ") + ")"
	}
	return text
}

func (e *Error) Unwrap() error { return e.Err }

// position is where something was written.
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

// pendingNotice is a notice that is still to be put in order.
type pendingNotice struct {
	position
	text string
}

// diagnostics collects the errors and notices of one Load, and the order of the files, by which they are sorted.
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

// failOnce tells of each topic only where it was met first.
func (d *diagnostics) failOnce(topic string, at position, err error) {
	if !d.reported[topic] {
		d.reported[topic] = true
		d.fail(at, err)
	}
}

func (d *diagnostics) notice(at position, format string, args ...any) {
	d.notices = append(d.notices, pendingNotice{at, fmt.Sprintf(format, args...)})
}

// noticeOnce tells of each topic only where it was met first.
func (d *diagnostics) noticeOnce(topic string, at position, format string, args ...any) {
	if d.reported[topic] {
		return
	}
	d.reported[topic] = true
	d.notice(at, format, args...)
}

// includeChain are the places that led to a file, the nearest first.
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

// readError drops the path from a file error: the place before it names the file already.
func readError(err error) error {
	var pathErr *fs.PathError
	if errors.As(err, &pathErr) {
		return fmt.Errorf("cannot be read: %w", pathErr.Err)
	}
	return fmt.Errorf("cannot be read: %w", err)
}
