// Package vobject reads what address books and calendars have in them, vCards (RFC 6350, RFC 2426) and iCalendar
// objects (RFC 5545), and says which of them a filter of CardDAV (RFC 6352) or CalDAV (RFC 4791) is about.
//
// Everything in it is a function of its arguments, in time and memory that the length of the text bounds: texts and
// filters are strangers'. The parsers of emersion/go-vcard and go-ical are not used for that reason: a parameter of
// 128 KiB keeps go-ical busy for 15 seconds, and a line without a colon makes it panic.
package vobject

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"
)

// MostBytes is how long an entry can be. Photos are in cards.
const MostBytes = 4 << 20

// Bounds of an entry.
const (
	mostLines = 50_000
	mostDepth = 8
)

// Component is what stands between BEGIN and END.
type Component struct {
	Name  string // in capitals, as all names
	Props []Property
	Parts []*Component
}

// Property is a line of a component.
type Property struct {
	Group  string // before the name of a vCard's property
	Name   string
	Params []Param
	Value  string // as it is written, escapes included

	line string // all of it
}

// Param is a parameter of a property.
type Param struct {
	Name   string
	Values []string
}

// find is the first property of the name, or nil.
func (c *Component) find(name string) *Property {
	for i := range c.Props {
		if c.Props[i].Name == name {
			return &c.Props[i]
		}
	}
	return nil
}

// text is the value of the first property of the name.
func (c *Component) text(name string) string {
	if p := c.find(name); p != nil {
		return strings.TrimSpace(unescape(p.Value))
	}
	return ""
}

// param is the first value of a parameter.
func (p *Property) param(name string) string {
	for _, one := range p.Params {
		if one.Name == name && len(one.Values) > 0 {
			return one.Values[0]
		}
	}
	return ""
}

// parse reads one component with all that is in it.
func parse(data []byte) (*Component, error) {
	if len(data) > MostBytes {
		return nil, fmt.Errorf("it has more than %d bytes", MostBytes)
	}
	text := string(unfolded(data))
	if !utf8.ValidString(text) || strings.ContainsRune(text, 0) {
		return nil, errors.New("it is not UTF-8")
	}
	var root *Component
	var open []*Component
	count := 0
	for line := range strings.Lines(text) {
		line = strings.TrimRight(line, "\r\n")
		if strings.TrimSpace(line) == "" {
			continue
		}
		if count++; count > mostLines {
			return nil, fmt.Errorf("it has more than %d lines", mostLines)
		}
		p, err := parseLine(line)
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", count, err)
		}
		last := len(open) - 1
		switch {
		case p.Name == "BEGIN" && (len(open) > 0 || root == nil):
			c := &Component{Name: strings.ToUpper(strings.TrimSpace(p.Value))}
			if last < 0 {
				root = c
			} else {
				open[last].Parts = append(open[last].Parts, c)
			}
			if open = append(open, c); len(open) > mostDepth {
				return nil, fmt.Errorf("line %d: components are nested deeper than %d", count, mostDepth)
			}
		case last < 0:
			return nil, fmt.Errorf("line %d stands outside of the one BEGIN and END that an entry has", count)
		case p.Name == "END":
			if !strings.EqualFold(strings.TrimSpace(p.Value), open[last].Name) {
				return nil, fmt.Errorf("line %d: END:%s ends BEGIN:%s", count, p.Value, open[last].Name)
			}
			open = open[:last]
		default:
			open[last].Props = append(open[last].Props, p)
		}
	}
	if root == nil || len(open) > 0 {
		return nil, errors.New("it ends too early")
	}
	return root, nil
}

// unfolded joins lines that go on behind a break and a space (RFC 5545, 3.1). A break may stand within a character.
func unfolded(data []byte) []byte {
	data = bytes.TrimPrefix(data, []byte("\ufeff"))
	out := make([]byte, 0, len(data))
	for i := 0; i < len(data); i++ {
		if data[i] == '\n' && i+1 < len(data) && (data[i+1] == ' ' || data[i+1] == '\t') {
			out = bytes.TrimSuffix(out, []byte("\r"))
			i++
			continue
		}
		out = append(out, data[i])
	}
	return out
}

// parseLine reads [GROUP.]NAME[;PARAM=VALUE,...]:VALUE.
func parseLine(line string) (p Property, err error) {
	p.line = line
	end := strings.IndexAny(line, ";:")
	if end < 0 {
		return p, errors.New("there is no colon")
	}
	p.Name = strings.ToUpper(line[:end])
	if dot := strings.IndexByte(p.Name, '.'); dot >= 0 {
		p.Group, p.Name = p.Name[:dot], p.Name[dot+1:]
	}
	if !isName(p.Name) || p.Group != "" && !isName(p.Group) {
		return p, fmt.Errorf("%.40q is no name", line[:end])
	}
	for line = line[end:]; line[0] == ';'; {
		var one Param
		if one, line, err = parseParam(line[1:]); err != nil {
			return p, err
		}
		p.Params = append(p.Params, one)
	}
	p.Value = line[1:]
	return p, nil
}

func isName(text string) bool {
	for i := range len(text) {
		c := text[i]
		if (c < 'A' || c > 'Z') && (c < '0' || c > '9') && c != '-' && c != '_' {
			return false
		}
	}
	return text != ""
}

// parseParam reads a parameter. The rest begins with the ; or : behind it. vCards of old have TEL;HOME for
// TEL;TYPE=HOME.
func parseParam(text string) (p Param, rest string, err error) {
	end := strings.IndexAny(text, "=;:")
	if end < 0 {
		return p, "", errors.New("there is no colon behind the parameters")
	}
	if text[end] != '=' {
		return Param{Name: "TYPE", Values: []string{text[:end]}}, text[end:], nil
	}
	p.Name, text = strings.ToUpper(text[:end]), text[end:]
	for text[0] == '=' || text[0] == ',' {
		text = text[1:]
		var value string
		if quoted, ok := strings.CutPrefix(text, `"`); ok {
			value, text, ok = strings.Cut(quoted, `"`)
			if !ok {
				return p, "", errors.New("a quotation mark lacks its other one")
			}
		} else if end = strings.IndexAny(text, ",;:"); end >= 0 {
			value, text = text[:end], text[end:]
		}
		p.Values = append(p.Values, unescapeParam.Replace(value))
		if text == "" || strings.IndexByte(",;:", text[0]) < 0 {
			return p, "", errors.New("there is no colon behind the parameters")
		}
	}
	return p, text, nil
}

var (
	unescapeParam = strings.NewReplacer("^n", "\n", "^^", "^", "^'", `"`) // RFC 6868
	unescapeValue = strings.NewReplacer(`\\`, `\`, `\n`, "\n", `\N`, "\n", `\,`, ",", `\;`, ";")
)

func unescape(value string) string { return unescapeValue.Replace(value) }
