package config

import (
	"fmt"
	"io"
	"strings"
)

// Setting is one option that takes effect, and where it was written.
type Setting struct {
	Name  string   `json:"name"`
	Value string   `json:"value"` // when all is expanded; what is secret in it is hidden
	File  string   `json:"file"`
	Line  int      `json:"line"`           // from 1, on the command line the word behind the file
	From  []string `json:"from,omitempty"` // "file:line" of what included the file, the nearest first

	value string // with its secrets
}

// recordSettings notes what is left when all steps are done.
func (ld *loader) recordSettings(entries []entry) {
	for _, e := range entries {
		o, isOption := ld.options[e.key]
		if e.placeholder || !isOption || o.noOp {
			continue
		}
		ld.config.Options = append(ld.config.Options, Setting{
			Name: o.name, Value: o.maskedValue(e.value), File: e.file, Line: e.line, From: ld.includeChain(e.file),
			value: e.value,
		})
	}
}

// WriteOptions writes the options that take effect as an ini, each below the place where it was written. Without
// secrets it is for people only; with them it can be loaded, and means the same.
func (c *Config) WriteOptions(w io.Writer, secrets bool) {
	fmt.Fprintln(w, "[cohort]")
	last := ""
	for _, s := range c.Options {
		at := position{s.File, s.Line}.String()
		if len(s.From) > 0 {
			at += ", included by " + strings.Join(s.From, ", by ")
		}
		if at != last {
			fmt.Fprintf(w, "; %s\n", at)
			last = at
		}
		value := s.Value
		if secrets {
			value = s.value
		}
		fmt.Fprintln(w, iniLine(s.Name, value))
	}
}

// iniLine writes an option as a line that is read as the same option.
func iniLine(name, value string) string {
	value = strings.ReplaceAll(strings.ReplaceAll(value, "%", "%%"), "\n", " ")
	return strings.TrimRight(name+" = "+value, " ")
}
