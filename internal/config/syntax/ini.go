package syntax

import (
	"errors"
	"strings"
)

// parseINI reads lines of "key = value" in sections. Nothing is quoted, nothing is escaped, and a comment has
// its line to itself.
func parseINI(text string) (doc Document) {
	section := ""
	for i, line := range strings.Split(text, "\n") {
		line = strings.Trim(line, " \t\r")
		if line == "" || line[0] == ';' || line[0] == '#' {
			continue
		}
		if line[0] != '[' {
			key, value, _ := strings.Cut(line, "=")
			doc.Entries = append(doc.Entries, Entry{
				Line: i + 1, Section: section,
				Key: strings.Trim(key, " \t"), Value: strings.Trim(value, " \t"),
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
		doc.Sections = append(doc.Sections, section)
	}
	return doc
}
