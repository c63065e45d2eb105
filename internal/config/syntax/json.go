package syntax

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
)

// parseJSON reads an object of options for each section. What repeats is a list, or stands there again: the order
// Resolve the file counts. As in uWSGI, true is 1, false and null are 0.
func parseJSON(text string) (doc Document) {
	j := &jsonReader{text: text, decoder: json.NewDecoder(strings.NewReader(text)), line: 1, doc: &doc}
	j.decoder.UseNumber()
	err := j.readSections()
	var syntaxErr *json.SyntaxError
	switch {
	case err == nil:
	case errors.As(err, &syntaxErr):
		doc.fail(1+strings.Count(text[:min(int(syntaxErr.Offset), len(text))], "\n"), fmt.Errorf("this is no JSON: %w", err))
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		doc.fail(1+strings.Count(strings.TrimRight(text, "\n"), "\n"), errors.New("this is no JSON: the end is missing"))
	default:
		doc.fail(j.line, err)
	}
	return doc
}

type jsonReader struct {
	decoder *json.Decoder
	text    string
	line    int // Resolve the last token
	offset  int // bytes of text up to it
	doc     *Document
}

// next gives the next token; nil is the null of JSON.
func (j *jsonReader) next() (json.Token, error) {
	t, err := j.decoder.Token()
	if end := int(j.decoder.InputOffset()); err == nil {
		j.line += strings.Count(j.text[j.offset:end], "\n")
		j.offset = end
	}
	return t, err
}

var errJSONSections = errors.New(`options stand in a section: write {"cohort": {"NAME": "VALUE"}}`)

func (j *jsonReader) readSections() error {
	if t, err := j.next(); err != nil || t != json.Delim('{') {
		if err == nil {
			err = errJSONSections
		}
		return err
	}
	for j.decoder.More() {
		name, err := j.next()
		if err != nil {
			return err
		}
		section := name.(string)
		t, err := j.next()
		switch {
		case err != nil:
			return err
		case t == json.Delim('{'):
			j.doc.Sections = append(j.doc.Sections, section)
			err = j.readOptions(section)
		case t == json.Delim('['):
			j.doc.failIn(section, j.line, errJSONSections)
			err = j.skip()
		default:
			j.doc.failIn(section, j.line, errJSONSections)
		}
		if err != nil {
			return err
		}
	}
	if _, err := j.next(); err != nil {
		return err
	}
	if _, err := j.next(); !errors.Is(err, io.EOF) {
		return errors.New("this is no JSON: something stands behind the end")
	}
	return nil
}

func (j *jsonReader) readOptions(section string) error {
	for j.decoder.More() {
		t, err := j.next()
		if err != nil {
			return err
		}
		key := t.(string)
		if t, err = j.next(); err != nil {
			return err
		}
		if t == json.Delim('[') {
			for j.decoder.More() && err == nil {
				if t, err = j.next(); err == nil {
					err = j.readValue(section, key, t)
				}
			}
			if err == nil {
				_, err = j.next()
			}
		} else {
			err = j.readValue(section, key, t)
		}
		if err != nil {
			return err
		}
	}
	_, err := j.next()
	return err
}

func (j *jsonReader) readValue(section, key string, t json.Token) error {
	e := Entry{Line: j.line, Section: section, Key: strings.TrimSpace(key)}
	switch v := t.(type) {
	case string:
		e.Value = v
	case json.Number:
		e.Value = v.String()
	case bool:
		e.Value = map[bool]string{true: "1", false: "0"}[v]
	case nil:
		e.Value = "0"
	default:
		j.doc.failIn(section, j.line, fmt.Errorf("%s is neither a text nor a list of texts", Label(key)))
		return j.skip()
	}
	j.doc.Entries = append(j.doc.Entries, e)
	return nil
}

// skip passes over the rest of what has just been opened.
func (j *jsonReader) skip() error {
	for depth := 1; depth > 0; {
		t, err := j.next()
		if err != nil {
			return err
		}
		switch t {
		case json.Delim('{'), json.Delim('['):
			depth++
		case json.Delim('}'), json.Delim(']'):
			depth--
		}
	}
	return nil
}
