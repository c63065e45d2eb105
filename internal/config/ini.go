package config

import (
	"errors"
	"strings"
)

// entry is one option as it was written.
type entry struct {
	place
	key, value  string
	section     string // empty on the command line
	placeholder bool   // set-placeholder made it: it is never an option
	early       bool   // it takes effect before those that are not: see declare
	comment     string // of YAML, above it
}

func (e entry) fromCommandLine() bool { return e.file == commandLine }

// parseIni reads lines of "key = value" in sections. Nothing is quoted, nothing is escaped, and a comment has
// its line to itself.
func parseIni(text string) (doc document) {
	section := ""
	for i, line := range strings.Split(text, "\n") {
		line = strings.Trim(line, " \t\r")
		if line == "" || line[0] == ';' || line[0] == '#' {
			continue
		}
		if line[0] != '[' {
			key, value, _ := strings.Cut(line, "=")
			doc.entries = append(doc.entries, entry{
				place: place{line: i + 1}, section: section,
				key: strings.Trim(key, " \t"), value: strings.Trim(value, " \t"),
			})
			continue
		}
		name, rest, closed := strings.Cut(line[1:], "]")
		switch {
		case !closed:
			doc.fail(i+1, errors.New("a section is written as [name]: the closing bracket is missing"))
		case strings.TrimSpace(rest) != "":
			doc.fail(i+1, errors.New("a section is written as [name], alone on its line"))
		}
		section = strings.TrimSpace(name)
		doc.sections = append(doc.sections, section)
	}
	return doc
}
