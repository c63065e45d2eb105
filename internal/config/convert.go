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
	r := newReader(env)
	r.include(nil, entry{}, path, syntax.Auto)
	if r.first == nil {
		_, err := r.result()
		return nil, err
	}
	file := r.first
	r.run()
	w := &converter{reader: r, file: file, text: r.texts[file.path], asked: newReader(env), gone: map[string]bool{}}
	for _, s := range r.sources {
		w.note(s)
	}
	for again := true; again; { // what only dropped lines ask for can be dropped too
		w.write(path)
		again = w.check(env)
	}
	return &w.Conversion, nil
}

func (w *converter) write(path string) {
	w.Conversion = Conversion{Remarks: []Remark{}, Mistakes: []string{}}
	w.out.Reset()
	w.header(path)
	if w.file.format == syntax.INI {
		w.ini()
	} else {
		w.document()
	}
	w.ofTheFile()
	slices.SortStableFunc(w.Remarks, func(a, b Remark) int { return a.Line - b.Line })
	w.Text = w.out.String()
}

type converter struct {
	Conversion
	*reader
	file  *source
	text  string
	out   strings.Builder
	asked *reader         // its used are the names that some line asks for in so many words, whether it holds here or not
	gone  map[string]bool // names that nothing in the result asks for
}

func (w *converter) header(path string) {
	fmt.Fprintf(&w.out, "; Converted from %s. Lines that begin with ;- have no meaning to cohort, for the reason above them.\n\n", filepath.Base(path))
}

func (w *converter) remark(line int, option, what, why string) {
	w.Remarks = append(w.Remarks, Remark{Line: line, Option: option, What: what, Why: why})
}

// section names a section. What cohort reads by itself becomes its own.
func (w *converter) section(name string) string {
	if w.file.section == "" && name == "uwsgi" {
		return "cohort"
	}
	return name
}

// ini goes through the lines of an ini, and leaves all as they are that can stay.
func (w *converter) ini() {
	text, _ := w.magic(w.file).text(w.text)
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
			w.option(e, line)
		case isSection && !strings.Contains(line, "%") && strings.TrimSpace(name[1:]) != "":
			fmt.Fprintf(&w.out, "[%s]\n", w.section(strings.TrimSpace(name[1:])))
		default:
			fmt.Fprintln(&w.out, line)
		}
	}
}

// document writes the options of another format, section by section.
func (w *converter) document() {
	text, _ := w.magic(w.file).text(w.text)
	doc := w.file.format.Parse(text)
	for _, wrong := range doc.Errors {
		w.remark(wrong.Line, cmp.Or(wrong.Section, "the file"), "lost", wrong.Err.Error())
		if wrong.Section == "" || w.file.counts(wrong.Section) {
			w.Mistakes = append(w.Mistakes, (&Error{File: w.file.file, Line: wrong.Line, Err: wrong.Err}).Error())
		}
	}
	section, begun := "", map[string]bool{}
	begin := func(name string) {
		if name != section && reads("["+name+"]\nx = y", entry{section: name, key: "x", value: "y"}) {
			section, begun[name] = name, true
			fmt.Fprintf(&w.out, "[%s]\n", strings.ReplaceAll(w.section(name), "%", "%%"))
		}
	}
	lines := w.lines(entriesOf(doc))
	for i, e := range entriesOf(doc) {
		begin(e.section)
		for line := range strings.Lines(e.comment) {
			fmt.Fprintf(&w.out, "; %s\n", strings.TrimSpace(strings.TrimPrefix(strings.TrimSpace(line), "#")))
		}
		if lines[i] == "" {
			w.remark(e.line, e.key, "lost", "an ini has no line for this: it has a line break, blanks at an end or a sign that means something else")
			fmt.Fprintf(&w.out, ";- %s\n", strings.ReplaceAll(lineOf(e), "\n", " "))
			continue
		}
		w.option(e, lines[i])
	}
	for _, name := range doc.Sections {
		if !begun[name] { // it is empty, and may be the one that counts
			begin(name)
		}
	}
}

// lines gives the line of an ini that says the same as each entry of another format; empty where there is none. Letters such
// as %d stay what they are where that comes to the same.
func (w *converter) lines(entries []entry) []string {
	m := w.magic(w.file)
	m.marked = true
	text, _ := m.text(w.text)
	lettered := entriesOf(w.file.format.Parse(text))
	if len(lettered) != len(entries) {
		lettered = entries
	}
	result := *w.file
	result.format = syntax.INI
	m = w.magic(&result)
	lines := make([]string, len(entries))
	for i, e := range entries {
		for _, line := range []string{lineOf(e), lineOf(lettered[i])} {
			if read, _ := m.line(line); reads("["+e.section+"]\n"+read, e) {
				lines[i] = line
			}
		}
	}
	return lines
}

// lineOf writes an entry with each percent sign twice, but for those of placeholders and letters.
func lineOf(e entry) string {
	line := strings.TrimRight(e.key+" = "+e.value, " ")
	return strings.NewReplacer("%(", "%(", "%", "%%", letterMark, "%").Replace(line)
}

// reads says whether an ini gives this entry and no other.
func reads(ini string, want entry) bool {
	got := entriesOf(syntax.INI.Parse(ini))
	return len(got) == 1 && got[0].section == want.section && got[0].key == want.key && got[0].value == want.value
}

// option takes a line over, or leaves it as a comment.
func (w *converter) option(e entry, line string) {
	fate, why := works, error(nil)
	for e.key == "set" {
		made, err := w.setting(e)
		if err != nil || strings.Contains(made.key, "%(_)") { // in a loop it may be any name
			break
		}
		e = made
	}
	if w.wasRead(e.section) {
		fate, why = w.fate(e.key)
	}
	if o := w.options[e.key]; fate == idle && o.set != nil && !strings.Contains(e.value, "%(") {
		if err := o.set(e); err != nil { // a plugin that is not built in
			why = err
		}
	}
	isFree := syntax.IsName(e.key) && w.options[e.key].name == "" && known(e.key).class == unknown
	switch {
	case fate == works, !w.gone[e.key] && (w.asked.used[e.key] || w.used[e.key] && !isFree):
		fmt.Fprintln(&w.out, line)
	case isFree && !errors.As(why, new(misspelling)):
		w.placeholder(e, line, why != nil)
	default:
		if why == nil {
			why = fmt.Errorf("there is no option %q, and nothing that is left uses it as a placeholder", e.key)
		}
		text := strings.ReplaceAll(why.Error(), "\n", "; ")
		w.remark(e.line, e.key, "dropped", text)
		fmt.Fprintf(&w.out, "; %s\n;- %s\n", text, strings.TrimSpace(line))
	}
	if slices.Contains(fileWords, w.options[e.key].name) && !strings.HasPrefix(e.value, ":") {
		w.remark(e.line, e.key, "kept", "the file it names is still read, and is to be converted too")
	}
}

// placeholder writes NAME = VALUE, or set = NAME=VALUE, so that it is never taken for an option: another file may ask for it,
// or this one on another machine.
func (w *converter) placeholder(e entry, line string, unused bool) {
	if unused {
		why := fmt.Sprintf("there is no option %q: it stays as a placeholder, for whoever asks for %%(%s)", e.key, e.key)
		w.remark(e.line, e.key, "kept", why)
		fmt.Fprintf(&w.out, "; %s\n", why)
	}
	name, value, _ := strings.Cut(line, "=")
	for strings.TrimSpace(name) == "set" {
		name, value, _ = strings.Cut(value, "=")
	}
	if strings.Contains(name, "%") { // which may have taken the first = with it
		name, value, _ = strings.Cut(lineOf(e), "=")
	}
	fmt.Fprintf(&w.out, "set-ph = %s=%s\n", strings.TrimLeft(name, " \t"), value)
}

// fileWords are the words that read another file.
var fileWords = []string{"include", "ini", "yaml", "json", "xml", "inherit"}

// note takes note of the names and sections that the lines of a file ask for, also of those lines that do not hold here.
func (w *converter) note(s *source) {
	text, _ := w.magic(s).text(w.texts[s.path])
	for _, e := range entriesOf(s.format.Parse(text)) {
		w.asked.mention(e)
		if slices.Contains(fileWords, w.options[e.key].name) && e.value != "" {
			named := locate(s, e, e.value, syntax.Auto)
			w.taken[named.path+":"+named.section] = true
		}
	}
}

// wasRead tells whether the options of a section count, by themselves or since another section reads it.
func (w *converter) wasRead(section string) bool { return w.taken[w.file.path+":"+section] }

// ofTheFile remarks on letters that stand for the name of the file itself.
func (w *converter) ofTheFile() {
	for i, line := range strings.Split(w.text, "\n") {
		for _, letter := range "opsendc0123456789OPSENDC" {
			if strings.Contains(strings.ReplaceAll(line, "%%", ""), "%"+string(letter)) {
				w.remark(i+1, "%"+string(letter), "look", "this stands for the name or the directory of the file: keep both, or write what is meant")
				break
			}
		}
	}
}

// check reads the result in the place of the file. It is to be written again when it has names that nobody asks for.
func (w *converter) check(env func(string) (string, bool)) (again bool) {
	r := newReader(env)
	r.texts[w.file.path], r.converted, r.start = w.Text, w.file.path, w.start
	name := w.file.file
	if w.file.section != "" {
		name += ":" + w.file.section
	}
	r.include(nil, entry{}, name, syntax.INI)
	r.run()
	for _, e := range r.entries {
		if fate, _ := r.fate(e.key); (fate == strange || fate == cannotBe) && !e.placeholder && !w.gone[e.key] {
			w.gone[e.key], again = true, true
		}
	}
	_, err := r.result()
	for _, e := range flatten(err) {
		if wrong, ok := errors.AsType[*Error](e); ok && wrong.File == w.file.file {
			e = fmt.Errorf("line %d of the result: %w", wrong.Line, wrong.Err)
		}
		w.Mistakes = append(w.Mistakes, e.Error())
	}
	w.Same = slices.EqualFunc(w.config.Options, r.config.Options, func(a, b Setting) bool {
		return a.Name == b.Name && a.value == b.value
	})
	return again
}
