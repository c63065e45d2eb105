package config

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"slices"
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

func (r *reader) fail(at place, err error) {
	r.mistakes = append(r.mistakes, &Error{File: at.file, Line: at.line, Err: err})
}

// failOnce tells of each topic only where it was met first.
func (r *reader) failOnce(topic string, at place, err error) {
	if !r.told[topic] {
		r.told[topic] = true
		r.fail(at, err)
	}
}

func (r *reader) notice(at place, format string, args ...any) {
	r.remarks = append(r.remarks, remark{at, fmt.Sprintf(format, args...)})
}

// noticeOnce tells of each topic only where it was met first.
func (r *reader) noticeOnce(topic string, at place, format string, args ...any) {
	if r.told[topic] {
		return
	}
	r.told[topic] = true
	r.notice(at, format, args...)
}

// result puts mistakes and notices in the order in which they stand in the files, file by file as they were opened,
// what was given on the command line last. A file that was read twice says the same twice, which is told once.
func (r *reader) result() (*Config, error) {
	slices.SortStableFunc(r.mistakes, func(a, b *Error) int {
		return r.comparePlaces(place{a.File, a.Line}, place{b.File, b.Line})
	})
	slices.SortStableFunc(r.remarks, func(a, b remark) int { return r.comparePlaces(a.place, b.place) })
	told := map[string]bool{}
	for _, n := range r.remarks {
		text := n.place.String() + ": " + n.text
		if n.file != commandLine && told[text] {
			continue
		}
		told[text] = true
		r.config.Notices = append(r.config.Notices, text)
	}
	var errs []error
	for _, e := range r.mistakes {
		e.From = r.from(e.File)
		if text := e.Error(); e.File == commandLine || !told[text] {
			told[text] = true
			errs = append(errs, e)
		}
	}
	r.config.Texts = map[string][]byte{}
	for file, text := range r.texts {
		r.config.Texts[file] = []byte(text)
	}
	return r.config, errors.Join(errs...)
}

// from are the places that led to a file, the nearest first.
func (r *reader) from(file string) (chain []string) {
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

func (r *reader) comparePlaces(a, b place) int {
	return cmp.Or(cmp.Compare(r.rankOf(a.file), r.rankOf(b.file)), cmp.Compare(a.line, b.line))
}

func (r *reader) rankOf(file string) int {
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
