package syntax

import (
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"strings"
)

// parseXML reads the elements in <uwsgi> and <cohort>, at any depth: each is an option, an empty one is 1. An id makes
// them a section of that name.
func parseXML(text string) (doc Document) {
	decoder := xml.NewDecoder(strings.NewReader(text))
	section, inside := "", false
	for {
		token, err := decoder.Token()
		line, _ := decoder.InputPos()
		var syntaxErr *xml.SyntaxError
		switch {
		case errors.Is(err, io.EOF):
			return doc
		case errors.As(err, &syntaxErr):
			doc.fail(syntaxErr.Line, fmt.Errorf("this is no XML: %s", syntaxErr.Msg))
			return doc
		case err != nil:
			doc.fail(line, fmt.Errorf("this is no XML: %w", err))
			return doc
		}
		switch t := token.(type) {
		case xml.StartElement:
			name := t.Name.Local
			switch {
			case inside:
				doc.addXMLOption(decoder, section, name)
			case name == "uwsgi" || name == "cohort":
				section, inside = name, true
				for _, a := range t.Attr {
					if a.Name.Local == "id" {
						section = a.Value
					}
				}
				doc.Sections = append(doc.Sections, section)
			}
		case xml.EndElement:
			inside = false // Resolve options addXMLOption takes the end, and outside nothing is inside
		}
	}
}

func (d *Document) addXMLOption(decoder *xml.Decoder, section, name string) {
	line, _ := decoder.InputPos()
	var body struct {
		Text  string     `xml:",chardata"`
		Inner []struct{} `xml:",any"`
	}
	if err := decoder.DecodeElement(&body, &xml.StartElement{Name: xml.Name{Local: name}}); err != nil {
		return // the next token tells of it
	}
	value := strings.TrimSpace(body.Text)
	switch {
	case len(body.Inner) > 0:
		d.failIn(section, line, fmt.Errorf("%s holds further elements, and no option does", Label(name)))
		return
	case value == "":
		value = "1"
	}
	d.Entries = append(d.Entries, Entry{Line: line, Section: section, Key: name, Value: value})
}
