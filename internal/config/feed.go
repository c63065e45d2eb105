package config

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cohortd/cohort/internal/config/syntax"
)

// preprocessor implements uWSGI's configuration language: includes, conditions, loops, macros, magic variables and
// placeholders. It turns files and command-line arguments into a flat list of entries and does not parse option values.
type preprocessor struct {
	*diagnostics
	options map[string]option // by name and by alias
	env     func(string) (string, bool)
	start   time.Time // the value of %t and %T
	again   bool      // a running node is reloading its configuration

	entries   []entry
	raw       map[string]string // the first value of each name, before expansion
	ahead     map[string]string // like raw, for the command line, which is processed after the file
	used      map[string]bool   // names referenced by a %(name) or an if-opt
	macros    map[string]macro
	expanding []string // stack of the macros being expanded
	added     int      // number of entries, including directives
	size      int      // total bytes of those entries
	full      bool     // a limit was exceeded; ignore further input

	first     *source            // the main file
	sources   map[string]*source // by file name as given
	texts     map[string]string  // file contents by absolute path
	converted string             // path of a file that is parsed as INI regardless of its extension; see Convert
	taken     map[string]bool    // "path:section" of each section that was read
	files     int                // number of files opened
}

func newPreprocessor(d *diagnostics, options map[string]option, env func(string) (string, bool)) *preprocessor {
	return &preprocessor{
		diagnostics: d,
		options:     options,
		env:         env,
		start:       time.Now(),
		raw:         map[string]string{},
		ahead:       map[string]string{},
		used:        map[string]bool{},
		macros:      map[string]macro{},
		sources:     map[string]*source{},
		texts:       map[string]string{},
		taken:       map[string]bool{},
	}
}

// feed takes one entry that counts. What stands in an if or a for goes through it; the rest goes on at once.
func (r *preprocessor) feed(s *source, e entry) {
	b := s.block
	switch {
	case r.full:
	case b == nil:
		r.add(s, e)
	case b.nested > 0 && isEnd(e.key):
		b.nested--
	case isEnd(e.key):
		s.block = nil
	case r.opens(e.key):
		b.nested++
		r.fail(e.place, fmt.Errorf("%s stands within %s of %s: they cannot be nested. Close the first one before", e.key, b.opener.key, b.opener.place))
	case e.key == "else" && b.nested == 0:
		r.otherwise(b, e)
	case b.nested == 0:
		lines := b.lines(e)
		if len(lines) == 0 {
			r.mention(e)
		}
		for _, made := range lines {
			r.add(s, made)
		}
	}
}

// mention notes what a line asks for that does not count today, or else what it asks for would be strange here and
// not elsewhere.
func (r *preprocessor) mention(e entry) {
	for i, rest := range strings.Split(e.value, "%(") {
		if name, _, closed := strings.Cut(rest, ")"); closed && i > 0 {
			for name := range strings.FieldsSeq(name) {
				r.used[name] = true
			}
		}
	}
	if strings.HasPrefix(e.key, "declare-option") {
		name, _, _ := strings.Cut(e.value, "=")
		r.used[strings.TrimSpace(name)] = true
	}
}

// add lets an option act that acts at once, and keeps all others.
func (r *preprocessor) add(s *source, e entry) {
	if r.full {
		return
	}
	if r.added++; r.added > mostEntries {
		r.stop(e.place, fmt.Errorf("there are more than %d options", mostEntries))
		return
	}
	if r.size += len(e.key) + len(e.value); r.size > mostBytes {
		r.stop(e.place, fmt.Errorf("all options together have more than %d MiB", mostBytes>>20))
		return
	}
	if m, found := r.macros[e.key]; found {
		r.expandMacro(s, m, e)
		return
	}
	if o, ours := r.options[e.key]; ours && o.now != nil {
		o.now(s, e)
		return
	}
	r.keep(e)
}

func (r *preprocessor) keep(e entry) {
	if _, given := r.raw[e.key]; !given {
		r.raw[e.key] = e.value
	}
	r.entries = append(r.entries, e)
}

// stop ends the reading of everything, where to go on makes no sense.
func (r *preprocessor) stop(at place, err error) {
	if !r.full {
		r.full = true
		r.fail(at, err)
	}
}

// endOf looks that nothing is left open at the end of a source.
func (r *preprocessor) endOf(s *source) {
	if s.block == nil {
		return
	}
	end := "endif"
	if s.block.loop != nil {
		end = "endfor"
	}
	r.fail(s.block.opener.place, fmt.Errorf("%s is not closed: write %s behind the lines that belong to it", s.block.opener.key, end))
	s.block = nil
}

// set reads NAME=VALUE, which stands for the line NAME = VALUE. set-placeholder takes no name of an option.
func (r *preprocessor) set(s *source, e entry) {
	made, err := r.setting(e)
	if err != nil {
		r.fail(e.place, err)
		return
	}
	if made.placeholder {
		r.keep(made)
		return
	}
	r.add(s, made)
}

func (r *preprocessor) setting(e entry) (entry, error) {
	made := e
	name, value, found := strings.Cut(e.value, "=")
	made.key, made.value, made.placeholder = strings.TrimSpace(name), strings.TrimSpace(value), e.key != "set"
	if !found || made.key == "" {
		return e, fmt.Errorf("%s wants NAME=VALUE", e.key)
	}
	if made.placeholder && (r.options[made.key].name != "" || known(made.key).class != unknown) {
		return e, fmt.Errorf("%s cannot take the name of the option %q: call the placeholder something else", e.key, made.key)
	}
	return made, nil
}

// reads makes the function of an option that reads a file in its place.
func (r *preprocessor) reads(f syntax.Format) func(*source, entry) {
	return func(s *source, e entry) {
		if e.value == "" {
			r.fail(e.place, fmt.Errorf("%s: no value: it wants FILE[:SECTION]", e.key))
			return
		}
		r.include(s, e, e.value, f)
	}
}

// inherit reads the files of inherit when all others are read: only then can %() be known that their names
// hold. Their options come behind those of the other files, and before those of the command line.
func (r *preprocessor) inherit(entries []entry) []entry {
	for i := 0; i < len(entries); i++ {
		e := entries[i]
		if e.key != "inherit" || e.placeholder {
			continue
		}
		entries = append(entries[:i:i], entries[i+1:]...)
		i--
		for _, pass := range r.passes(entries) {
			e.value = pass.expand(e, e.value)
		}
		if e.value == "" {
			r.fail(e.place, errors.New("inherit: no value: it wants FILE[:SECTION]"))
			continue
		}
		r.entries = nil
		by := r.sources[e.file]
		if by == nil {
			by = &source{file: commandLine}
		}
		r.include(by, e, e.value, syntax.Auto)
		entries = insertFile(entries, r.entries)
	}
	r.entries = entries
	return entries
}

// insertFile puts what a file said before what the command line says.
func insertFile(entries, file []entry) []entry {
	at := len(entries)
	for i, e := range entries {
		if e.fromCommandLine() {
			at = i
			break
		}
	}
	return append(entries[:at:at], append(file, entries[at:]...)...)
}
