package config

import "github.com/cohortd/cohort/internal/config/syntax"

// entry is one option as it was written.
type entry struct {
	position
	key, value  string
	section     string // empty on the command line
	placeholder bool   // set-placeholder made it: it is never an option
	early       bool   // it takes effect before those that are not: see declare
	comment     string // of YAML, above it
}

func (e entry) fromCommandLine() bool { return e.file == commandLine }

// entriesOf converts the entries of a parsed document. Their positions have a line but no file name yet.
func entriesOf(doc syntax.Document) []entry {
	entries := make([]entry, len(doc.Entries))
	for i, e := range doc.Entries {
		entries[i] = entry{position: position{line: e.Line}, section: e.Section, key: e.Key, value: e.Value, comment: e.Comment}
	}
	return entries
}
