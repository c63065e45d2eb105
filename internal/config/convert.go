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

// Conversion is the result of converting a uWSGI configuration file to a cohort INI file.
type Conversion struct {
	Text       string   `json:"text"`
	Remarks    []Remark `json:"remarks"`    // in input order
	Errors     []string `json:"errors"`     // configuration errors that remain in Text, with line numbers
	Equivalent bool     `json:"equivalent"` // loading Text gives the same options and applications as the input

	Config *Config `json:"-"` // the result of loading Text; its positions are lines of Text under the input's file name
}

// Remark describes an input line that Convert changed or that needs manual review.
type Remark struct {
	Line   int    `json:"line"` // line number in the input
	Option string `json:"option"`
	Action string `json:"result"` // "dropped", "kept", "lost" or "review"
	Reason string `json:"reason"`
}

// Convert reads a file like Load and rewrites it as an INI file with a [cohort] section. It preserves placeholders,
// conditions, includes and comments, and comments out options that do not apply to cohort, with the reason. If path has
// the form FILE:SECTION, section names are preserved. Included files are not converted.
//
// Convert returns an error only if the file cannot be read; other problems are listed in the Conversion.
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
	for again := true; again; { // dropping a line can leave further placeholders unused
		w.write(path)
		again = w.verify(env)
	}
	return &w.Conversion, nil
}

func (w *converter) write(path string) {
	w.Conversion = Conversion{Remarks: []Remark{}, Errors: []string{}}
	w.out.Reset()
	w.lostApplication = false
	w.writeHeader(path)
	if w.file.format == syntax.INI {
		w.convertINI()
	} else {
		w.convertDocument()
	}
	w.remarkOnPathVariables()
	if at := cmp.Or(w.seen["http-socket"], w.seen["http"]); w.config.Gateway.WSGIForwardedHTTPS && at.file == w.file.file &&
		w.file.section == "" {
		w.addRemark(at.line, "X-Forwarded-Proto",
			"review", "no longer sets wsgi.url_scheme; behind a proxy that terminates TLS, set trusted-proxies")
	}
	slices.SortStableFunc(w.Remarks, func(a, b Remark) int { return a.Line - b.Line })
	w.Text = w.out.String()
}

type converter struct {
	Conversion
	*loader
	file         *sourceFile
	text         string
	out          strings.Builder
	referenced   *loader         // its used map holds the names that any line references, even in an inactive block
	unreferenced map[string]bool // names that nothing in the output references

	moduleOptions   int  // module and wsgi-file lines in the input, even in inactive blocks
	lostApplication bool // the output omits an option that defines an application
}

func (w *converter) writeHeader(path string) {
	fmt.Fprintf(&w.out,
		"; Converted from %s. Lines that start with ;- do not apply to cohort; the comment above each gives the reason.\n\n",
		filepath.Base(path))
}

func (w *converter) addRemark(line int, option, what, reason string) {
	w.Remarks = append(w.Remarks, Remark{Line: line, Option: option, Action: what, Reason: reason})
}

// sectionName returns the output name of a section: [uwsgi] becomes [cohort] unless a section was selected explicitly.
func (w *converter) sectionName(name string) string {
	if w.file.section == "" && name == "uwsgi" {
		return "cohort"
	}
	return name
}

// convertINI converts an INI file line by line and preserves every line that needs no change.
func (w *converter) convertINI() {
	text, _ := w.magicFor(w.file).expandText(w.text)
	doc := syntax.INI.Parse(text)
	entries := map[int]entry{}
	for _, e := range entriesOf(doc) {
		entries[e.line] = e
	}
	for i, line := range strings.Split(strings.TrimSuffix(w.text, "\n"), "\n") {
		if !strings.Contains(line, "%") { // a % may consume a trailing space, so keep such lines intact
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

// convertDocument converts a YAML, JSON or XML file section by section.
func (w *converter) convertDocument() {
	text, _ := w.magicFor(w.file).expandText(w.text)
	doc := w.file.format.Parse(text)
	for _, bad := range doc.Errors {
		w.addRemark(bad.Line, cmp.Or(bad.Section, "the file"), "lost", bad.Err.Error())
		if bad.Section == "" || w.file.selects(bad.Section) {
			w.Errors = append(w.Errors, (&Error{File: w.file.file, Line: bad.Line, Err: bad.Err}).Error())
		}
	}
	section := ""
	begun := map[string]bool{}
	begin := func(name string) {
		if name != section && parsesTo("["+name+"]\nx = y", entry{section: name, key: "x", value: "y"}) {
			section = name
			begun[name] = true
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
			w.addRemark(e.line, e.key, "lost",
				"cannot be written as an INI line: it contains a newline, leading or trailing spaces, or a special character")
			fmt.Fprintf(&w.out, ";- %s\n", strings.ReplaceAll(escapedINILine(e), "\n", " "))
			continue
		}
		w.writeOption(e, lines[i])
	}
	for _, name := range doc.Sections {
		if !begun[name] { // keep empty sections: one may be the selected section
			begin(name)
		}
	}
}

// iniLines returns an equivalent INI line for each entry of a non-INI file, or "" if there is none. Magic variables
// such as %d stay unexpanded where that gives the same value.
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

// escapedINILine formats e as an INI line. It doubles every percent sign except those of placeholders and magic
// variables.
func escapedINILine(e entry) string {
	line := strings.TrimRight(e.key+" = "+e.value, " ")
	return strings.NewReplacer("%(", "%(", "%", "%%", magicMarker, "%").Replace(line)
}

// parsesTo reports whether the INI text parses to exactly the entry want.
func parsesTo(ini string, want entry) bool {
	got := entriesOf(syntax.INI.Parse(ini))
	return len(got) == 1 && got[0].section == want.section && got[0].key == want.key && got[0].value == want.value
}

// writeOption copies a line to the output, rewrites it as a placeholder, or comments it out.
func (w *converter) writeOption(e entry, line string) {
	disp := dispositionSupported
	reason := error(nil)
	for e.key == "set" {
		derived, err := w.parseAssignment(e)
		if err != nil || strings.Contains(derived.key, "%(_)") { // in a loop, the name is not known here
			break
		}
		e = derived
	}
	if w.wasRead(e.section) {
		disp, reason = w.classify(e.key)
	}
	if app, ok := w.appLine(e, line); ok {
		line = app
	}
	line = w.upstreamLine(e, line)
	if o := w.options[e.key]; disp == dispositionNoOp && o.set != nil && !strings.Contains(e.value, "%(") {
		if err := o.set(e); err != nil { // for example, a plugin that is not built in
			reason = err
		}
	}
	isFree := syntax.IsName(e.key) && w.options[e.key].name == "" && lookupUWSGIOption(e.key).class == classUnknown
	switch {
	case disp == dispositionSupported, !w.unreferenced[e.key] && (w.referenced.used[e.key] || (w.used[e.key] && !isFree)):
		fmt.Fprintln(&w.out, line)
	case isFree && !errors.As(reason, new(misspellingError)):
		w.writePlaceholder(e, line, reason != nil)
	default:
		if reason == nil {
			reason = fmt.Errorf("unknown option %q, and no remaining line uses it as a placeholder", e.key)
		}
		text := strings.ReplaceAll(reason.Error(), "\n", "; ")
		w.remarkDropped(e, text)
		fmt.Fprintf(&w.out, "; %s\n;- %s\n", text, strings.TrimSpace(line))
	}
	if slices.Contains(includeDirectives, w.options[e.key].name) && !strings.HasPrefix(e.value, ":") {
		w.addRemark(e.line, e.key, "kept", "the referenced file is still read and must be converted separately")
	}
}

// writePlaceholder rewrites "NAME = VALUE" or "set = NAME=VALUE" as set-ph, so that it is never treated as an option.
// It is kept even if unused, because another file, or this file on another machine, may reference it.
func (w *converter) writePlaceholder(e entry, line string, unused bool) {
	if unused {
		reason := fmt.Sprintf("unknown option %q; kept as a placeholder in case another file uses %%(%s)", e.key, e.key)
		w.addRemark(e.line, e.key, "kept", reason)
		fmt.Fprintf(&w.out, "; %s\n", reason)
	}
	name, value, _ := strings.Cut(line, "=")
	for strings.TrimSpace(name) == "set" {
		name, value, _ = strings.Cut(value, "=")
	}
	if strings.Contains(name, "%") { // the % may have consumed the first =
		name, value, _ = strings.Cut(escapedINILine(e), "=")
	}
	fmt.Fprintf(&w.out, "set-ph = %s=%s\n", strings.TrimLeft(name, " \t"), value)
}

// includeDirectives lists the directives that read another file.
var includeDirectives = []string{"include", "ini", "yaml", "json", "xml", "inherit"}

// scanReferences records the placeholders and sections that a file references, including from lines in inactive blocks.
func (w *converter) scanReferences(s *sourceFile) {
	text, _ := w.magicFor(s).expandText(w.texts[s.path])
	for _, e := range entriesOf(s.format.Parse(text)) {
		w.referenced.markReferences(e)
		if slices.Contains(moduleKeys, e.key) {
			w.moduleOptions++
		}
		if slices.Contains(includeDirectives, w.options[e.key].name) && e.value != "" {
			named := resolveSource(s, e, e.value, syntax.Auto)
			w.sectionsRead[named.path+":"+named.section] = true
		}
	}
}

// wasRead reports whether a section of the input is selected or is included by another section.
func (w *converter) wasRead(section string) bool { return w.sectionsRead[w.file.path+":"+section] }

// remarkOnPathVariables adds a remark for each line with a magic variable that depends on the path of the input file.
func (w *converter) remarkOnPathVariables() {
	for i, line := range strings.Split(w.text, "\n") {
		for _, letter := range "opsendc0123456789OPSENDC" {
			if strings.Contains(strings.ReplaceAll(line, "%%", ""), "%"+string(letter)) {
				w.addRemark(i+1, "%"+string(letter), "review",
					"expands to the name or directory of this file; keep both unchanged, or write the value explicitly")
				break
			}
		}
	}
}

// verify loads the output in place of the input and compares the resulting options. It returns true if it found new
// unreferenced names, in which case the output must be generated again.
func (w *converter) verify(env func(string) (string, bool)) (again bool) {
	ld := newLoader(env)
	ld.texts[w.file.path] = w.Text
	ld.converted = w.file.path
	ld.start = w.start
	name := w.file.file
	if w.file.section != "" {
		name += ":" + w.file.section
	}
	ld.include(nil, entry{}, name, syntax.INI)
	ld.run()
	for _, e := range ld.entries {
		if disp, _ := ld.classify(e.key); (disp == dispositionUnknown || disp == dispositionUnsupported) && !e.placeholder &&
			!w.unreferenced[e.key] {
			w.unreferenced[e.key] = true
			again = true
		}
	}
	_, err := ld.result()
	for _, e := range flattenErrors(err) {
		if bad, ok := errors.AsType[*Error](e); ok && bad.File == w.file.file {
			e = fmt.Errorf("line %d of the output: %w", bad.Line, bad.Err)
		}
		w.Errors = append(w.Errors, e.Error())
	}
	w.Config = ld.config
	w.Equivalent = !w.lostApplication && slices.EqualFunc(w.config.Options, ld.config.Options, isSameSetting)
	return again
}
