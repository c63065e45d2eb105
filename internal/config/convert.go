package config

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/config/syntax"
)

// Conversion is a file of uWSGI's options as an ini of cohort's.
type Conversion struct {
	Text     string   `json:"text"`
	Remarks  []Remark `json:"remarks"`  // in the order of the file
	Mistakes []string `json:"mistakes"` // what is still wrong with the result, and in which line
	Same     bool     `json:"same"`     // the result was read, and gives the same options
}

// Remark says what became of a line that is not simply taken over.
type Remark struct {
	Line   int    `json:"line"` // of the file that was read
	Option string `json:"option"`
	What   string `json:"what"` // dropped, kept, lost, or look
	Why    string `json:"why"`
}

// Convert reads a file as Load does, and writes what it says as an ini with one section [cohort]: placeholders,
// conditions, includes and comments stay, what has no meaning here becomes a comment that says why. FILE:SECTION
// keeps the names of the sections. Files that it includes are not converted.
func Convert(path string, env func(string) (string, bool)) (*Conversion, error) {
	ld := newLoader(env)
	ld.include(nil, entry{}, path, syntax.Auto)
	if ld.mainSource == nil {
		_, err := ld.result()
		return nil, err
	}
	file := ld.mainSource
	ld.run()
	w := &converter{loader: ld, file: file, text: ld.texts[file.path], referenced: newLoader(env), unreferenced: map[string]bool{}}
	for _, s := range ld.sources {
		w.scanReferences(s)
	}
	for again := true; again; { // what only dropped lines ask for can be dropped too
		w.write(path)
		again = w.verify(env)
	}
	return &w.Conversion, nil
}

func (w *converter) write(path string) {
	w.Conversion = Conversion{Remarks: []Remark{}, Mistakes: []string{}}
	w.out.Reset()
	w.writeHeader(path)
	if w.file.format == syntax.INI {
		w.convertINI()
	} else {
		w.convertDocument()
	}
	w.remarkOnPathVariables()
	slices.SortStableFunc(w.Remarks, func(a, b Remark) int { return a.Line - b.Line })
	w.Text = w.out.String()
}

type converter struct {
	Conversion
	*loader
	file         *sourceFile
	text         string
	out          strings.Builder
	referenced   *loader         // its used are the names that some line asks for in so many words, whether it holds here or not
	unreferenced map[string]bool // names that nothing in the result asks for
}

func (w *converter) writeHeader(path string) {
	fmt.Fprintf(&w.out, "; Converted from %s. Lines that begin with ;- have no meaning to cohort, for the reason above them.\n\n", filepath.Base(path))
}

func (w *converter) addRemark(line int, option, what, reason string) {
	w.Remarks = append(w.Remarks, Remark{Line: line, Option: option, What: what, Why: reason})
}

// sectionName names a section. What cohort reads by itself becomes its own.
func (w *converter) sectionName(name string) string {
	if w.file.section == "" && name == "uwsgi" {
		return "cohort"
	}
	return name
}

// convertINI goes through the lines of an ini, and leaves all as they are that can stay.
func (w *converter) convertINI() {
	text, _ := w.magicFor(w.file).expandText(w.text)
	doc := syntax.INI.Parse(text)
	entries := map[int]entry{}
	for _, e := range entriesOf(doc) {
		entries[e.line] = e
	}
	for i, line := range strings.Split(strings.TrimSuffix(w.text, "\n"), "\n") {
		if !strings.Contains(line, "%") { // which may take a blank with it
			line = strings.TrimRight(line, " \t\r")
		}
		e, isOption := entries[i+1]
		name, _, isSection := strings.Cut(strings.TrimLeft(line, " \t"), "]")
		isSection = isSection && strings.HasPrefix(name, "[")
		switch {
		case isOption:
			w.writeOption(e, line)
		case isSection && !strings.Contains(line, "%") && strings.TrimSpace(name[1:]) != "":
			fmt.Fprintf(&w.out, "[%s]\n", w.sectionName(strings.TrimSpace(name[1:])))
		default:
			fmt.Fprintln(&w.out, line)
		}
	}
}

// convertDocument writes the options of another format, section by section.
func (w *converter) convertDocument() {
	text, _ := w.magicFor(w.file).expandText(w.text)
	doc := w.file.format.Parse(text)
	for _, bad := range doc.Errors {
		w.addRemark(bad.Line, cmp.Or(bad.Section, "the file"), "lost", bad.Err.Error())
		if bad.Section == "" || w.file.selects(bad.Section) {
			w.Mistakes = append(w.Mistakes, (&Error{File: w.file.file, Line: bad.Line, Err: bad.Err}).Error())
		}
	}
	section, begun := "", map[string]bool{}
	begin := func(name string) {
		if name != section && parsesTo("["+name+"]\nx = y", entry{section: name, key: "x", value: "y"}) {
			section, begun[name] = name, true
			fmt.Fprintf(&w.out, "[%s]\n", strings.ReplaceAll(w.sectionName(name), "%", "%%"))
		}
	}
	lines := w.iniLines(entriesOf(doc))
	for i, e := range entriesOf(doc) {
		begin(e.section)
		for line := range strings.Lines(e.comment) {
			fmt.Fprintf(&w.out, "; %s\n", strings.TrimSpace(strings.TrimPrefix(strings.TrimSpace(line), "#")))
		}
		if lines[i] == "" {
			w.addRemark(e.line, e.key, "lost", "an ini has no line for this: it has a line break, blanks at an end or a sign that means something else")
			fmt.Fprintf(&w.out, ";- %s\n", strings.ReplaceAll(escapedINILine(e), "\n", " "))
			continue
		}
		w.writeOption(e, lines[i])
	}
	for _, name := range doc.Sections {
		if !begun[name] { // it is empty, and may be the one that counts
			begin(name)
		}
	}
}

// iniLines gives the line of an ini that says the same as each entry of another format; empty where there is none. Letters such
// as %d stay what they are where that comes to the same.
func (w *converter) iniLines(entries []entry) []string {
	m := w.magicFor(w.file)
	m.keepVariables = true
	text, _ := m.expandText(w.text)
	withVariables := entriesOf(w.file.format.Parse(text))
	if len(withVariables) != len(entries) {
		withVariables = entries
	}
	result := *w.file
	result.format = syntax.INI
	m = w.magicFor(&result)
	lines := make([]string, len(entries))
	for i, e := range entries {
		for _, line := range []string{escapedINILine(e), escapedINILine(withVariables[i])} {
			if read, _ := m.expandLine(line); parsesTo("["+e.section+"]\n"+read, e) {
				lines[i] = line
			}
		}
	}
	return lines
}

// escapedINILine writes an entry with each percent sign twice, but for those of placeholders and letters.
func escapedINILine(e entry) string {
	line := strings.TrimRight(e.key+" = "+e.value, " ")
	return strings.NewReplacer("%(", "%(", "%", "%%", magicMarker, "%").Replace(line)
}

// parsesTo says whether an ini gives this entry and no other.
func parsesTo(ini string, want entry) bool {
	got := entriesOf(syntax.INI.Parse(ini))
	return len(got) == 1 && got[0].section == want.section && got[0].key == want.key && got[0].value == want.value
}

// writeOption takes a line over, or leaves it as a comment.
func (w *converter) writeOption(e entry, line string) {
	disp, reason := dispositionSupported, error(nil)
	for e.key == "set" {
		derived, err := w.parseAssignment(e)
		if err != nil || strings.Contains(derived.key, "%(_)") { // in a loop it may be any name
			break
		}
		e = derived
	}
	if w.wasRead(e.section) {
		disp, reason = w.classify(e.key)
	}
	if o := w.options[e.key]; disp == dispositionNoOp && o.set != nil && !strings.Contains(e.value, "%(") {
		if err := o.set(e); err != nil { // a plugin that is not built in
			reason = err
		}
	}
	isFree := syntax.IsName(e.key) && w.options[e.key].name == "" && lookupUWSGIOption(e.key).class == classUnknown
	switch {
	case disp == dispositionSupported, !w.unreferenced[e.key] && (w.referenced.used[e.key] || w.used[e.key] && !isFree):
		fmt.Fprintln(&w.out, line)
	case isFree && !errors.As(reason, new(misspellingError)):
		w.writePlaceholder(e, line, reason != nil)
	default:
		if reason == nil {
			reason = fmt.Errorf("there is no option %q, and nothing that is left uses it as a placeholder", e.key)
		}
		text := strings.ReplaceAll(reason.Error(), "\n", "; ")
		w.addRemark(e.line, e.key, "dropped", text)
		fmt.Fprintf(&w.out, "; %s\n;- %s\n", text, strings.TrimSpace(line))
	}
	if slices.Contains(includeDirectives, w.options[e.key].name) && !strings.HasPrefix(e.value, ":") {
		w.addRemark(e.line, e.key, "kept", "the file it names is still read, and is to be converted too")
	}
}

// writePlaceholder writes NAME = VALUE, or set = NAME=VALUE, so that it is never taken for an option: another file may ask for it,
// or this one on another machine.
func (w *converter) writePlaceholder(e entry, line string, unused bool) {
	if unused {
		reason := fmt.Sprintf("there is no option %q: it stays as a placeholder, for whoever asks for %%(%s)", e.key, e.key)
		w.addRemark(e.line, e.key, "kept", reason)
		fmt.Fprintf(&w.out, "; %s\n", reason)
	}
	name, value, _ := strings.Cut(line, "=")
	for strings.TrimSpace(name) == "set" {
		name, value, _ = strings.Cut(value, "=")
	}
	if strings.Contains(name, "%") { // which may have taken the first = with it
		name, value, _ = strings.Cut(escapedINILine(e), "=")
	}
	fmt.Fprintf(&w.out, "set-ph = %s=%s\n", strings.TrimLeft(name, " \t"), value)
}

// includeDirectives are the words that read another file.
var includeDirectives = []string{"include", "ini", "yaml", "json", "xml", "inherit"}

// scanReferences takes note of the names and sections that the lines of a file ask for, also of those lines that do not hold here.
func (w *converter) scanReferences(s *sourceFile) {
	text, _ := w.magicFor(s).expandText(w.texts[s.path])
	for _, e := range entriesOf(s.format.Parse(text)) {
		w.referenced.markReferences(e)
		if slices.Contains(includeDirectives, w.options[e.key].name) && e.value != "" {
			named := resolveSource(s, e, e.value, syntax.Auto)
			w.sectionsRead[named.path+":"+named.section] = true
		}
	}
}

// wasRead tells whether the options of a section count, by themselves or since another section reads it.
func (w *converter) wasRead(section string) bool { return w.sectionsRead[w.file.path+":"+section] }

// remarkOnPathVariables remarks on letters that stand for the name of the file itself.
func (w *converter) remarkOnPathVariables() {
	for i, line := range strings.Split(w.text, "\n") {
		for _, letter := range "opsendc0123456789OPSENDC" {
			if strings.Contains(strings.ReplaceAll(line, "%%", ""), "%"+string(letter)) {
				w.addRemark(i+1, "%"+string(letter), "look", "this stands for the name or the directory of the file: keep both, or write what is meant")
				break
			}
		}
	}
}

// verify reads the result in the place of the file. It is to be written again when it has names that nobody asks for.
func (w *converter) verify(env func(string) (string, bool)) (again bool) {
	ld := newLoader(env)
	ld.texts[w.file.path], ld.converted, ld.start = w.Text, w.file.path, w.start
	name := w.file.file
	if w.file.section != "" {
		name += ":" + w.file.section
	}
	ld.include(nil, entry{}, name, syntax.INI)
	ld.run()
	for _, e := range ld.entries {
		if disp, _ := ld.classify(e.key); (disp == dispositionUnknown || disp == dispositionUnsupported) && !e.placeholder && !w.unreferenced[e.key] {
			w.unreferenced[e.key], again = true, true
		}
	}
	_, err := ld.result()
	for _, e := range flattenErrors(err) {
		if bad, ok := errors.AsType[*Error](e); ok && bad.File == w.file.file {
			e = fmt.Errorf("line %d of the result: %w", bad.Line, bad.Err)
		}
		w.Mistakes = append(w.Mistakes, e.Error())
	}
	w.Same = slices.EqualFunc(w.config.Options, ld.config.Options, func(a, b Setting) bool {
		return a.Name == b.Name && a.value == b.value
	})
	return again
}
