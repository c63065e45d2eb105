package config

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/cohortd/cohort/internal/config/syntax"
)

// Bounds of what one start may read. No file of options comes near them; what does is a mistake or a trap.
const (
	mostFile    = 4 << 20 // bytes of one file
	mostFiles   = 1000    // files opened, one that is included twice counts twice
	mostNesting = 32      // files that include each other in a chain
	mostEntries = 20_000  // options, after all loops
	mostBytes   = 16 << 20
)

// source is one file on its way into entries, or the command line.
type source struct {
	file    string // as it was given
	path    string // the same, absolute
	section string // the one that counts; empty: uwsgi and cohort
	format  syntax.Format
	strict  bool    // what stands in a section of another name is judged as in [cohort]
	by      *source // the source that includes it
	block   *block  // the if or for whose lines are being read
}

// nesting counts the files that led to this one.
func (s *source) nesting() (n int) {
	for ; s != nil; s = s.by {
		n++
	}
	return n
}

// counts tells whether the options of a section are read.
func (s *source) counts(section string) bool {
	if s.section != "" {
		return section == s.section
	}
	return section == "uwsgi" || section == "cohort"
}

func (s *source) wanted() string {
	if s.section != "" {
		return "[" + s.section + "]"
	}
	return "[uwsgi] or [cohort]"
}

// splitPath takes FILE:SECTION apart, unless a file has just that name. :SECTION has no file.
func splitPath(path string) (file, section string) {
	if _, err := os.Stat(path); err == nil {
		return path, ""
	}
	i := strings.LastIndexByte(path, ':')
	if i < 0 || strings.ContainsRune(path[i:], '/') {
		return path, ""
	}
	return path[:i], path[i+1:]
}

// include reads a file where by stands. at is the option that asks for it; the file of the command line has none.
func (r *preprocessor) include(by *source, at entry, name string, f syntax.Format) {
	s := locate(by, at, name, f)
	if s.path == r.converted {
		s.format = syntax.INI
	}
	err := s.allowed()
	if err == nil {
		if r.files++; r.files > mostFiles || s.nesting() > mostNesting {
			r.stop(at.place, fmt.Errorf("%s: too many files: at most %d, and %d within each other", syntax.Label(at.key), mostFiles, mostNesting))
			return
		}
		var text string
		if text, err = r.text(s); err == nil {
			r.opened(s, at.place)
			r.read(s, text)
			return
		}
		err = fmt.Errorf("%w%s", err, hint(name, by))
	}
	if at.key == "" {
		r.fail(place{file: s.file}, err)
		return
	}
	r.fail(at.place, fmt.Errorf("%s: %s %w", at.key, shown(s.file), err))
}

// locate says which file a name means where by stands.
func locate(by *source, at entry, name string, f syntax.Format) *source {
	s := &source{by: by, strict: at.section == "cohort"}
	s.file, s.section = splitPath(name)
	if s.file == "" && by != nil {
		s.file, f = by.file, by.format
	}
	s.format = f.Resolve(s.file)
	s.path = s.file
	if path, err := filepath.Abs(s.file); err == nil {
		s.path = path
	}
	return s
}

// allowed refuses what is no file, and a file that is being read already.
func (s *source) allowed() error {
	switch {
	case s.file == "" || s.file == commandLine:
		return errors.New("a section alone can only be read from within a file: write FILE:SECTION")
	case strings.Contains(s.file, "://"):
		return errURL
	}
	for p := s.by; p != nil; p = p.by {
		if p.path == s.path && (p.section == s.section || p.counts(s.section) || s.counts(p.section)) {
			return errors.New("leads back to itself")
		}
	}
	return nil
}

var errURL = errors.New("is no file: cohort reads none from elsewhere, since a start must not hang on another machine. Fetch it first")

// text gives what a file holds. A file is read once.
func (r *preprocessor) text(s *source) (string, error) {
	if text, found := r.texts[s.path]; found {
		return text, nil
	}
	text, err := readText(s.file, mostFile)
	if err == nil {
		r.texts[s.path] = text
	}
	return text, err
}

// readText reads a file of at most most bytes. It may be a pipe.
func readText(file string, most int64) (string, error) {
	f, err := os.Open(file)
	if err != nil {
		return "", readError(err)
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, most+1))
	switch {
	case err != nil:
		return "", readError(err)
	case int64(len(data)) > most:
		return "", fmt.Errorf("has more than %d KiB", most>>10)
	}
	return string(data), nil
}

// opened notes where a file came in, for the places of mistakes and for the letters of the first file.
func (r *preprocessor) opened(s *source, at place) {
	if r.first == nil {
		r.first, r.file = s, place{file: s.file}
	}
	if _, again := r.rank[s.file]; !again {
		r.sources[s.file] = s
		r.rank[s.file] = len(r.rank)
		if at.file != "" && at.file != s.file {
			r.includedAt[s.file] = at
		}
	}
}

// read sends all entries of a file that count on their way.
func (r *preprocessor) read(s *source, text string) {
	m := r.magic(s)
	text, vanished := m.text(text)
	for _, v := range vanished {
		r.notice(place{s.file, v.line}, "%s", v.text)
	}
	doc := s.format.Parse(text)
	counted := false
	for _, w := range doc.Errors {
		if w.Section == "" || s.counts(w.Section) {
			counted = true // would, if it could be read
			r.fail(place{s.file, w.Line}, w.Err)
		}
	}
	for _, section := range doc.Sections {
		counted = counted || s.counts(section)
	}
	for _, e := range entriesOf(doc) {
		e.file = s.file
		switch {
		case s.counts(e.section):
			r.taken[s.path+":"+e.section] = true
			if s.strict && e.section != "uwsgi" {
				e.section = "cohort"
			}
			r.feed(s, e)
		case e.section == "":
			r.noticeOnce("no section "+s.file, e.place, "stands before the first section and does not count: write %s above it", s.wanted())
		}
	}
	r.endOf(s)
	switch nothing := fmt.Sprintf("has no section %s: nothing in it counts", s.wanted()); {
	case counted:
	case s == r.first, s.by != nil && s.by.file == commandLine && len(doc.Sections) > 0: // a node that runs by nothing would close its ports and end its daemons on a reload
		r.fail(place{file: s.file}, errors.New(nothing))
	default:
		r.notice(place{file: s.file}, "%s", nothing)
	}
}

// hint says what may have gone wrong with the name of a file.
func hint(name string, by *source) string {
	switch {
	case strings.Contains(name, "%(") || strings.Contains(name, "$(") || strings.Contains(name, "@("):
		return ". It is read before %(), $() and @() are known: inherit reads a file behind them"
	case by == nil || by.path == "" || filepath.IsAbs(name):
		return ""
	}
	if file, _ := splitPath(filepath.Join(filepath.Dir(by.path), name)); exists(file) {
		return ". A path starts at the working directory: %d" + name + " is the file beside this one"
	}
	return ""
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// shown is a path as it may stand in a message.
func shown(path string) string {
	if len(path) > 256 {
		return path[:256] + "..."
	}
	return path
}
