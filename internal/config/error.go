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
	text := fmt.Sprintf("%s: %v", place{e.File, e.Line}, e.Err)
	if len(e.From) > 0 {
		text += " (included by " + strings.Join(e.From, ", by ") + ")"
	}
	return text
}

func (e *Error) Unwrap() error { return e.Err }

// place is where something was written.
type place struct {
	file string
	line int
}

func (p place) String() string {
	if p.line == 0 || p.file == commandLine {
		return p.file
	}
	return fmt.Sprintf("%s:%d", p.file, p.line)
}

// remark is a notice that is still to be put in order.
type remark struct {
	place
	text string
}

// diagnostics collects the errors and notices of one Load, and the order of the files, by which they are sorted.
type diagnostics struct {
	mistakes []*Error
	remarks  []remark
	told     map[string]bool // topics already reported by failOnce or noticeOnce

	file       place            // the main file, or the command line if there is none
	rank       map[string]int   // the order in which files were opened
	includedAt map[string]place // where each file was first included
}

func newDiagnostics() *diagnostics {
	return &diagnostics{
		told:       map[string]bool{},
		file:       place{file: commandLine},
		rank:       map[string]int{},
		includedAt: map[string]place{},
	}
}

func (r *diagnostics) fail(at place, err error) {
	r.mistakes = append(r.mistakes, &Error{File: at.file, Line: at.line, Err: err})
}

// failOnce tells of each topic only where it was met first.
func (r *diagnostics) failOnce(topic string, at place, err error) {
	if !r.told[topic] {
		r.told[topic] = true
		r.fail(at, err)
	}
}

func (r *diagnostics) notice(at place, format string, args ...any) {
	r.remarks = append(r.remarks, remark{at, fmt.Sprintf(format, args...)})
}

// noticeOnce tells of each topic only where it was met first.
func (r *diagnostics) noticeOnce(topic string, at place, format string, args ...any) {
	if r.told[topic] {
		return
	}
	r.told[topic] = true
	r.notice(at, format, args...)
}

// from are the places that led to a file, the nearest first.
func (r *diagnostics) from(file string) (chain []string) {
	for range mostNesting {
		at, found := r.includedAt[file]
		if !found || at.file == commandLine {
			break
		}
		chain = append(chain, at.String())
		file = at.file
	}
	return chain
}

func (r *diagnostics) comparePlaces(a, b place) int {
	return cmp.Or(cmp.Compare(r.rankOf(a.file), r.rankOf(b.file)), cmp.Compare(a.line, b.line))
}

func (r *diagnostics) rankOf(file string) int {
	rank, found := r.rank[file]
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
