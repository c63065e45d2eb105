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
	maxFileSize     = 4 << 20 // bytes of one file
	maxFiles        = 1000    // files opened, one that is included twice counts twice
	maxIncludeDepth = 32      // files that include each other in a chain
	maxEntries      = 20_000  // options, after all loops
	maxTotalBytes   = 16 << 20
)

// sourceFile is one file on its way into entries, or the command line.
type sourceFile struct {
	file    string // as it was given
	path    string // the same, absolute
	section string // the one that counts; empty: uwsgi and cohort
	format  syntax.Format
	strict  bool          // what stands in a section of another name is judged as in [cohort]
	parent  *sourceFile   // the source that includes it
	block   *controlBlock // the if or for whose lines are being read
}

// depth counts the files that led to this one.
func (s *sourceFile) depth() (n int) {
	for ; s != nil; s = s.parent {
		n++
	}
	return n
}

// selects tells whether the options of a section are read.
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

// splitSection takes FILE:SECTION apart, unless a file has just that name. :SECTION has no file.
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

// include reads a file where by stands. at is the option that asks for it; the file of the command line has none.
func (pp *preprocessor) include(parent *sourceFile, at entry, name string, f syntax.Format) {
	s := resolveSource(parent, at, name, f)
	if s.path == pp.converted {
		s.format = syntax.INI
	}
	err := s.checkIncludable()
	if err == nil {
		if pp.files++; pp.files > maxFiles || s.depth() > maxIncludeDepth {
			pp.abort(at.position, fmt.Errorf("%s: too many files: at most %d, and %d within each other", syntax.Label(at.key), maxFiles, maxIncludeDepth))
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

// resolveSource says which file a name means where by stands.
func resolveSource(parent *sourceFile, at entry, name string, f syntax.Format) *sourceFile {
	s := &sourceFile{parent: parent, strict: at.section == "cohort"}
	s.file, s.section = splitSection(name)
	if s.file == "" && parent != nil {
		s.file, f = parent.file, parent.format
	}
	s.format = f.Resolve(s.file)
	s.path = s.file
	if path, err := filepath.Abs(s.file); err == nil {
		s.path = path
	}
	return s
}

// checkIncludable refuses what is no file, and a file that is being read already.
func (s *sourceFile) checkIncludable() error {
	switch {
	case s.file == "" || s.file == commandLine:
		return errors.New("a section alone can only be read from within a file: write FILE:SECTION")
	case strings.Contains(s.file, "://"):
		return errURL
	}
	for p := s.parent; p != nil; p = p.parent {
		if p.path == s.path && (p.section == s.section || p.selects(s.section) || s.selects(p.section)) {
			return errors.New("leads back to itself")
		}
	}
	return nil
}

var errURL = errors.New("is no file: cohort reads none from elsewhere, since a start must not hang on another machine. Fetch it first")

// readSource gives what a file holds. A file is read once.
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

// readLimited reads a file of at most most bytes. It may be a pipe.
func readLimited(file string, maxValue int64) (string, error) {
	f, err := os.Open(file)
	if err != nil {
		return "", readError(err)
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxValue+1))
	switch {
	case err != nil:
		return "", readError(err)
	case int64(len(data)) > maxValue:
		return "", fmt.Errorf("has more than %d KiB", maxValue>>10)
	}
	return string(data), nil
}

// registerSource notes where a file came in, for the places of mistakes and for the letters of the first file.
func (pp *preprocessor) registerSource(s *sourceFile, at position) {
	if pp.mainSource == nil {
		pp.mainSource, pp.mainFile = s, position{file: s.file}
	}
	if _, again := pp.fileOrder[s.file]; !again {
		pp.sources[s.file] = s
		pp.fileOrder[s.file] = len(pp.fileOrder)
		if at.file != "" && at.file != s.file {
			pp.includedAt[s.file] = at
		}
	}
}

// processSource sends all entries of a file that count on their way.
func (pp *preprocessor) processSource(s *sourceFile, text string) {
	m := pp.magicFor(s)
	text, warnings := m.expandText(text)
	for _, v := range warnings {
		pp.notice(position{s.file, v.line}, "%s", v.text)
	}
	doc := s.format.Parse(text)
	counted := false
	for _, w := range doc.Errors {
		if w.Section == "" || s.selects(w.Section) {
			counted = true // would, if it could be read
			pp.fail(position{s.file, w.Line}, w.Err)
		}
	}
	for _, section := range doc.Sections {
		counted = counted || s.selects(section)
	}
	for _, e := range entriesOf(doc) {
		e.file = s.file
		switch {
		case s.selects(e.section):
			pp.sectionsRead[s.path+":"+e.section] = true
			if s.strict && e.section != "uwsgi" {
				e.section = "cohort"
			}
			pp.processEntry(s, e)
		case e.section == "":
			pp.noticeOnce("no section "+s.file, e.position, "stands before the first section and does not count: write %s above it", s.selectedSections())
		}
	}
	pp.checkBlockClosed(s)
	switch nothing := fmt.Sprintf("has no section %s: nothing in it counts", s.selectedSections()); {
	case counted:
	case s == pp.mainSource, s.parent != nil && s.parent.file == commandLine && len(doc.Sections) > 0: // a node that runs by nothing would close its ports and end its daemons on a reload
		pp.fail(position{file: s.file}, errors.New(nothing))
	default:
		pp.notice(position{file: s.file}, "%s", nothing)
	}
}

// includeHint says what may have gone wrong with the name of a file.
func includeHint(name string, parent *sourceFile) string {
	switch {
	case strings.Contains(name, "%(") || strings.Contains(name, "$(") || strings.Contains(name, "@("):
		return ". It is read before %(), $() and @() are known: inherit reads a file behind them"
	case parent == nil || parent.path == "" || filepath.IsAbs(name):
		return ""
	}
	if file, _ := splitSection(filepath.Join(filepath.Dir(parent.path), name)); exists(file) {
		return ". A path starts at the working directory: %d" + name + " is the file beside this one"
	}
	return ""
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// truncate is a path as it may stand in a message.
func truncate(path string) string {
	if len(path) > 256 {
		return path[:256] + "..."
	}
	return path
}
