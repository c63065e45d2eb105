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

// Limits on the input of one Load. They are far above any real configuration and only stop erroneous or malicious
// input.
const (
	maxFileSize     = 4 << 20 // bytes per file
	maxFiles        = 1000    // files opened, counting repeated includes
	maxIncludeDepth = 32      // length of an include chain
	maxEntries      = 20_000  // entries after expanding loops and macros
	maxTotalBytes   = 16 << 20
)

// sourceFile is a configuration file, or the command line, that is being preprocessed.
type sourceFile struct {
	file    string // file name as given
	path    string // absolute path
	section string // selected section; empty selects [uwsgi] and [cohort]
	format  syntax.Format
	strict  bool          // apply the strictness of [cohort] to custom sections
	parent  *sourceFile   // the file that includes this one
	block   *controlBlock // the open if or for block, or nil
}

// depth returns the length of the include chain that ends with s.
func (s *sourceFile) depth() (n int) {
	for ; s != nil; s = s.parent {
		n++
	}
	return n
}

// selects reports whether the given section of s is to be read.
func (s *sourceFile) selects(section string) bool {
	if s.section != "" {
		return section == s.section
	}
	return section == "uwsgi" || section == "cohort"
}

func (s *sourceFile) selectedSections() string {
	if s.section != "" {
		return "[" + s.section + "]"
	}
	return "[uwsgi] or [cohort]"
}

// splitSection splits FILE:SECTION, unless a file with that exact name exists. For ":SECTION", file is empty.
func splitSection(path string) (file, section string) {
	if _, err := os.Stat(path); err == nil {
		return path, ""
	}
	i := strings.LastIndexByte(path, ':')
	if i < 0 || strings.ContainsRune(path[i:], '/') {
		return path, ""
	}
	return path[:i], path[i+1:]
}

// include reads and preprocesses the file name, included from parent by the directive at. For a file named on the
// command line, at is the zero entry.
func (pp *preprocessor) include(parent *sourceFile, at entry, name string, f syntax.Format) {
	s := resolveSource(parent, at, name, f)
	if s.path == pp.converted {
		s.format = syntax.INI
	}

	err := s.checkIncludable()
	if err == nil {
		pp.files++
		if pp.files > maxFiles || s.depth() > maxIncludeDepth {
			pp.abort(at.position, fmt.Errorf("%s: too many files: the limit is %d in total and %d levels of includes",
				syntax.Label(at.key), maxFiles, maxIncludeDepth))
			return
		}

		var text string
		if text, err = pp.readSource(s); err == nil {
			pp.registerSource(s, at.position)
			pp.processSource(s, text)
			return
		}
		err = fmt.Errorf("%w%s", err, includeHint(name, parent))
	}

	if at.key == "" {
		pp.fail(position{file: s.file}, err)
		return
	}
	pp.fail(at.position, fmt.Errorf("%s: %s %w", at.key, truncate(s.file), err))
}

// resolveSource returns the sourceFile for FILE[:SECTION] included from parent. A bare :SECTION refers to parent's
// file.
func resolveSource(parent *sourceFile, at entry, name string, f syntax.Format) *sourceFile {
	s := &sourceFile{parent: parent, strict: at.section == "cohort"}
	s.file, s.section = splitSection(name)
	if s.file == "" && parent != nil {
		s.file = parent.file
		f = parent.format
	}
	s.format = f.Resolve(s.file)
	s.path = s.file
	if path, err := filepath.Abs(s.file); err == nil {
		s.path = path
	}
	return s
}

// checkIncludable rejects a missing file name, a URL and an include cycle.
func (s *sourceFile) checkIncludable() error {
	switch {
	case s.file == "" || s.file == commandLine:
		return errors.New("a bare :SECTION is only valid inside a file; use FILE:SECTION")
	case strings.Contains(s.file, "://"):
		return errURL
	}
	for p := s.parent; p != nil; p = p.parent {
		if p.path == s.path && (p.section == s.section || p.selects(s.section) || s.selects(p.section)) {
			return errors.New("includes itself")
		}
	}
	return nil
}

var errURL = errors.New("is not a local file; URLs are not supported, so that startup never waits for another host. Download it first")

// readSource returns the contents of s. Each file is read from disk only once.
func (pp *preprocessor) readSource(s *sourceFile) (string, error) {
	if text, found := pp.texts[s.path]; found {
		return text, nil
	}
	text, err := readLimited(s.file, maxFileSize)
	if err == nil {
		pp.texts[s.path] = text
	}
	return text, err
}

// readValueFile is like readLimited, and records the file for Config.ValueFiles.
func (pp *preprocessor) readValueFile(file string, maxBytes int64) (string, error) {
	if abs, err := filepath.Abs(file); err == nil {
		pp.valueFiles = append(pp.valueFiles, abs)
	}
	return readLimited(file, maxBytes)
}

// readLimited reads a file or pipe and fails if it has more than maxBytes bytes.
func readLimited(file string, maxBytes int64) (string, error) {
	f, err := os.Open(file)
	if err != nil {
		return "", readError(err)
	}
	defer f.Close()

	data, err := io.ReadAll(io.LimitReader(f, maxBytes+1))
	switch {
	case err != nil:
		return "", readError(err)
	case int64(len(data)) > maxBytes:
		return "", fmt.Errorf("is larger than %d KiB", maxBytes>>10)
	}
	return string(data), nil
}

// registerSource records an opened file and where it was included, for diagnostics. The first file becomes the main
// file.
func (pp *preprocessor) registerSource(s *sourceFile, at position) {
	if pp.mainSource == nil {
		pp.mainSource = s
		pp.mainFile = position{file: s.file}
	}
	if _, again := pp.fileOrder[s.file]; !again {
		pp.sources[s.file] = s
		pp.fileOrder[s.file] = len(pp.fileOrder)
		if at.file != "" && at.file != s.file {
			pp.includedAt[s.file] = at
		}
	}
}

// processSource expands magic variables in text, parses it, and processes the entries of the selected sections.
func (pp *preprocessor) processSource(s *sourceFile, text string) {
	m := pp.magicFor(s)
	expanded, warnings := m.expandText(text)
	for _, v := range warnings {
		pp.notice(position{s.file, v.line}, "%s", v.text)
	}

	doc := s.format.Parse(expanded)
	counted := false
	for _, w := range doc.Errors {
		if w.Section == "" || s.selects(w.Section) {
			counted = true // the unparsable part may be the selected section
			pp.fail(position{s.file, w.Line}, w.Err)
		}
	}

	for _, section := range doc.Sections {
		counted = counted || s.selects(section)
	}

	entries := entriesOf(doc)
	m.markReplacements(entries, text)
	for _, e := range entries {
		e.file = s.file
		switch {
		case s.selects(e.section):
			pp.sectionsRead[s.path+":"+e.section] = true
			pp.readUWSGISection = pp.readUWSGISection || e.section == "uwsgi"
			if s.strict && e.section != "uwsgi" {
				e.section = "cohort"
			}
			pp.processEntry(s, e)
		case e.section == "":
			pp.noticeOnce("no section "+s.file, e.position, "option before the first section is ignored; add %s above it", s.selectedSections())
		}
	}

	pp.checkBlockClosed(s)
	switch nothing := fmt.Sprintf("has no %s section, so none of its options apply", s.selectedSections()); {
	case counted:
	case s == pp.mainSource, s.parent != nil && s.parent.file == commandLine && len(doc.Sections) > 0: // fatal: reloading an empty configuration would close all ports and stop all daemons
		pp.fail(position{file: s.file}, errors.New(nothing))
	default:
		pp.notice(position{file: s.file}, "%s", nothing)
	}
}

// includeHint returns advice to append to the error for an unreadable include file, or "" if it has none.
func includeHint(name string, parent *sourceFile) string {
	switch {
	case strings.Contains(name, "%(") || strings.Contains(name, "$(") || strings.Contains(name, "@("):
		return ". Includes are read before %(), $() and @() are expanded; use inherit to read a file afterwards"
	case parent == nil || parent.path == "" || filepath.IsAbs(name):
		return ""
	}
	if file, _ := splitSection(filepath.Join(filepath.Dir(parent.path), name)); exists(file) {
		return ". Paths are relative to the working directory; use %d" + name + " for the file next to this one"
	}
	return ""
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// truncate shortens a path to at most 256 bytes for use in a message.
func truncate(path string) string {
	if len(path) > 256 {
		return path[:256] + "..."
	}
	return path
}
