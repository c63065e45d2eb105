package config

import (
	"path/filepath"
	"strings"
)

// format is what a file is written in. All of them give the same list of options.
type format int

const (
	byName format = iota // the end of the file's name tells
	iniFormat
	yamlFormat
	jsonFormat
	xmlFormat
)

// document is what a file holds.
type document struct {
	entries  []entry // their places have a line only
	sections []string
	wrong    []wrong
}

// wrong is a mistake in the grammar of a file, or of one of its sections.
type wrong struct {
	line    int
	section string
	err     error
}

func (d *document) fail(line int, err error) { d.failIn("", line, err) }

func (d *document) failIn(section string, line int, err error) {
	d.wrong = append(d.wrong, wrong{line, section, err})
}

// of decides by the name of the file where the option that names it does not.
func (f format) of(file string) format {
	if f != byName {
		return f
	}
	switch strings.ToLower(filepath.Ext(file)) {
	case ".yaml", ".yml":
		return yamlFormat
	case ".json", ".js":
		return jsonFormat
	case ".xml":
		return xmlFormat
	}
	return iniFormat
}

func (f format) parse(text string) document {
	switch f {
	case yamlFormat:
		return parseYAML(text)
	case jsonFormat:
		return parseJSON(text)
	case xmlFormat:
		return parseXML(text)
	}
	return parseIni(text)
}
