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
	options   map[string]option // by name and by alias
	env       func(string) (string, bool)
	start     time.Time // the value of %t and %T
	reloading bool      // a running node is reloading its configuration

	entries           []entry
	rawValues         map[string]string // the first value of each name, before expansion
	commandLineValues map[string]string // like rawValues, for the command line, which is processed after the file
	used              map[string]bool   // names referenced by a %(name) or an if-opt
	macros            map[string]macro
	expanding         []string // stack of the macros being expanded
	added             int      // number of entries, including directives
	size              int      // total bytes of those entries
	aborted           bool     // a limit was exceeded; ignore further input

	mainSource   *sourceFile            // the main file
	sources      map[string]*sourceFile // by file name as given
	texts        map[string]string      // file contents by absolute path
	valueFiles   []string               // see Config.ValueFiles
	converted    string                 // path of a file that is parsed as INI regardless of its extension; see Convert
	sectionsRead map[string]bool        // "path:section" of each section that was read

	readUWSGISection bool // one of them is a [uwsgi] section
	files            int  // number of files opened
}

func newPreprocessor(d *diagnostics, options map[string]option, env func(string) (string, bool)) *preprocessor {
	return &preprocessor{
		diagnostics:       d,
		options:           options,
		env:               env,
		start:             time.Now(),
		rawValues:         map[string]string{},
		commandLineValues: map[string]string{},
		used:              map[string]bool{},
		macros:            map[string]macro{},
		sources:           map[string]*sourceFile{},
		texts:             map[string]string{},
		sectionsRead:      map[string]bool{},
	}
}

// processEntry passes one entry from a selected section through the open if or for block, if any, and dispatches the
// resulting entries.
func (pp *preprocessor) processEntry(s *sourceFile, e entry) {
	b := s.block
	switch {
	case pp.aborted:
	case b == nil:
		pp.dispatch(s, e)
	case b.nested > 0 && isBlockEnd(e.key):
		b.nested--
	case isBlockEnd(e.key):
		s.block = nil
	case pp.opensBlock(e.key):
		b.nested++
		pp.fail(e.position, fmt.Errorf("%s inside %s (opened at %s): blocks cannot be nested; close the outer block first",
			e.key, b.opener.key, b.opener.position))
	case e.key == "else" && b.nested == 0:
		pp.enterElse(b, e)
	case b.nested == 0:
		lines := b.expand(e)
		if len(lines) == 0 {
			markReferences(pp.used, e)
		}
		for _, derived := range lines {
			pp.dispatch(s, derived)
		}
	}
}

// markReferences adds to used the placeholders and macros that a line in an inactive block references. Otherwise their
// definitions would be reported as unknown options only in some environments.
func markReferences(used map[string]bool, e entry) {
	for i, rest := range strings.Split(e.value, "%(") {
		if name, _, closed := strings.Cut(rest, ")"); closed && i > 0 {
			for name := range strings.FieldsSeq(name) {
				used[name] = true
			}
		}
	}
	if strings.HasPrefix(e.key, "declare-option") {
		name, _, _ := strings.Cut(e.value, "=")
		used[strings.TrimSpace(name)] = true
	}
}

// dispatch expands e if it is a macro, executes it if it is a directive, and otherwise appends it to the entries. It
// enforces the input size limits.
func (pp *preprocessor) dispatch(s *sourceFile, e entry) {
	if pp.aborted {
		return
	}

	pp.added++
	if pp.added > maxEntries {
		pp.abort(e.position, fmt.Errorf("configuration has more than %d options", maxEntries))
		return
	}

	pp.size += len(e.key) + len(e.value)
	if pp.size > maxTotalBytes {
		pp.abort(e.position, fmt.Errorf("configuration is larger than %d MiB in total", maxTotalBytes>>20))
		return
	}

	if m, found := pp.macros[e.key]; found {
		pp.expandMacro(s, m, e)
		return
	}
	if o, isOption := pp.options[e.key]; isOption && o.directive != nil {
		o.directive(s, e)
		return
	}
	pp.appendEntry(e)
}

func (pp *preprocessor) appendEntry(e entry) {
	if _, given := pp.rawValues[e.key]; !given {
		pp.rawValues[e.key] = e.value
	}
	pp.entries = append(pp.entries, e)
}

// abort records a fatal error and ignores all further input.
func (pp *preprocessor) abort(at position, err error) {
	if !pp.aborted {
		pp.aborted = true
		pp.fail(at, err)
	}
}

// checkBlockClosed reports an if or for block that is still open at the end of a file.
func (pp *preprocessor) checkBlockClosed(s *sourceFile) {
	if s.block == nil {
		return
	}
	end := "endif"
	if s.block.loop != nil {
		end = "endfor"
	}
	pp.fail(s.block.opener.position, fmt.Errorf("%s is not closed; add %s after its last line", s.block.opener.key, end))
	s.block = nil
}

// setDirective handles set and set-placeholder. "set = NAME=VALUE" is equivalent to "NAME = VALUE". set-placeholder
// rejects the name of an option.
func (pp *preprocessor) setDirective(s *sourceFile, e entry) {
	derived, err := pp.parseAssignment(e)
	if err != nil {
		pp.fail(e.position, err)
		return
	}
	if derived.placeholder {
		pp.appendEntry(derived)
		return
	}
	pp.dispatch(s, derived)
}

func (pp *preprocessor) parseAssignment(e entry) (entry, error) {
	derived := e
	name, value, ok := SplitAssignment(e.value)
	derived.key = name
	derived.value = value
	_, derived.marked, _ = strings.Cut(e.marked, "=")
	derived.placeholder = e.key != "set"
	if !ok {
		return e, fmt.Errorf("%s: expected NAME=VALUE", e.key)
	}
	if derived.placeholder && (pp.options[derived.key].name != "" || lookupUWSGIOption(derived.key).class != classUnknown) {
		return e, fmt.Errorf("%s cannot use the name of the option %q; choose another placeholder name", e.key, derived.key)
	}
	return derived, nil
}

// SplitAssignment splits NAME=VALUE, the value of a set or set-placeholder directive. ok is false if it has another form.
func SplitAssignment(assignment string) (name, value string, ok bool) {
	name, value, ok = strings.Cut(assignment, "=")
	name = strings.TrimSpace(name)
	return name, strings.TrimSpace(value), ok && name != ""
}

// includeDirective returns the handler of a directive that includes a file of format f.
func (pp *preprocessor) includeDirective(f syntax.Format) func(*sourceFile, entry) {
	return func(s *sourceFile, e entry) {
		if e.value == "" {
			pp.fail(e.position, fmt.Errorf("%s: missing value: expected FILE[:SECTION]", e.key))
			return
		}
		pp.include(s, e, e.value, f)
	}
}

// includeInherited includes the files named by inherit directives. It runs after all other files are read, so that
// placeholders in the file names can be expanded. The inherited entries follow those of other files and precede those
// of the command line.
func (pp *preprocessor) includeInherited(entries []entry) []entry {
	for i := 0; i < len(entries); i++ {
		e := entries[i]
		if e.key != "inherit" || e.placeholder {
			continue
		}

		entries = append(entries[:i:i], entries[i+1:]...)
		i--
		for _, pass := range pp.expanders(entries) {
			e.value = pass.expand(e, e.value)
		}

		if e.value == "" {
			pp.fail(e.position, errors.New("inherit: missing value: expected FILE[:SECTION]"))
			continue
		}

		pp.entries = nil
		parent := pp.sources[e.file]
		if parent == nil {
			parent = &sourceFile{file: commandLine}
		}
		pp.include(parent, e, e.value, syntax.Auto)
		entries = insertBeforeCommandLine(entries, pp.entries)
	}

	pp.entries = entries
	return entries
}

// insertBeforeCommandLine inserts the entries of a file before the first command-line entry.
func insertBeforeCommandLine(entries, file []entry) []entry {
	at := len(entries)
	for i, e := range entries {
		if e.fromCommandLine() {
			at = i
			break
		}
	}
	return append(entries[:at:at], append(file, entries[at:]...)...)
}
