package webdav

import (
	"bytes"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// Limits of a body of XML that a client sends.
const (
	mostXML      = 1 << 20
	mostDepth    = 64
	mostElements = 10_000
	mostScope    = 1000 // declarations of namespaces that count for one element
)

const davSpace = "DAV:"

// xmlName is the name of an element: its namespace, empty for none, and its local part.
type xmlName struct{ space, local string }

// element is an element of a body. Its names keep their prefixes, which RFC 4918, 4.3, wants in values of properties.
type element struct {
	name     xmlName
	prefix   string
	lang     string // xml:lang, inherited
	declared []binding
	attrs    []xmlAttribute
	content  []content
}

// binding is a declaration of a namespace: xmlns:prefix, or xmlns where the prefix is empty.
type binding struct{ prefix, space string }

type xmlAttribute struct {
	name   xmlName
	prefix string
	value  string
}

// content is a text or an element.
type content struct {
	text    string
	element *element
}

// elements are the children that are elements.
func (e *element) elements() (children []*element) {
	for _, c := range e.content {
		if c.element != nil {
			children = append(children, c.element)
		}
	}
	return children
}

// child is the first element in it of the namespace DAV: with the name, or nil.
func (e *element) child(local string) *element {
	for _, c := range e.content {
		if c.element != nil && c.element.is(local) {
			return c.element
		}
	}
	return nil
}

func (e *element) is(local string) bool { return e.name == xmlName{davSpace, local} }

// text is the text directly in it.
func (e *element) text() string {
	var all strings.Builder
	for _, c := range e.content {
		all.WriteString(c.text)
	}
	return all.String()
}

// errLongXML says that a body has more bytes than anything in WebDAV needs.
var errLongXML = errors.New("the body has too many bytes for XML")

// readXML reads a body. It is nil where there is none. A document type is refused, so there are no entities to
// expand; so are prefixes that nothing declares.
func readXML(r io.Reader) (*element, error) { return readLongXML(r, 1) }

// readLongXML is readXML for a body that can be times as long.
func readLongXML(r io.Reader, times int) (*element, error) {
	data, err := io.ReadAll(io.LimitReader(r, int64(times)*mostXML+1))
	switch {
	case err != nil:
		return nil, err
	case len(data) > times*mostXML:
		return nil, errLongXML
	case len(data) == 0:
		return nil, nil
	}
	p := xmlParser{
		in:   xml.NewDecoder(bytes.NewReader(bytes.TrimPrefix(data, []byte("\ufeff")))),
		most: times * mostElements, spaces: times * mostXML,
	}
	return p.document()
}

type xmlParser struct {
	in    *xml.Decoder
	root  *element
	open  []*element
	raw   []xml.Name // of those that are open, as they are spelt
	scope []binding  // the later counts
	marks []int      // how long scope was before each open element
	count int
	most  int // elements

	// spaces is how many bytes of namespaces names can still have. An answer spells the namespace of each name, so a long one
	// that a body declares once and uses often would take all memory.
	spaces int
}

func (p *xmlParser) document() (*element, error) {
	for {
		token, err := p.in.RawToken()
		switch {
		case err == io.EOF && p.root != nil && len(p.open) == 0:
			return p.root, nil
		case err == io.EOF:
			return nil, errors.New("the XML ends too early")
		case err != nil:
			return nil, err
		}
		if err := p.take(token); err != nil {
			return nil, err
		}
	}
}

func (p *xmlParser) take(token xml.Token) error {
	switch t := token.(type) {
	case xml.StartElement:
		return p.start(t)
	case xml.EndElement:
		return p.end(t)
	case xml.CharData:
		if len(t) == 0 { // of <![CDATA[]]>
			return nil
		}
		if len(p.open) > 0 {
			top := p.open[len(p.open)-1]
			top.content = append(top.content, content{text: string(t)})
		} else if len(bytes.TrimSpace(t)) > 0 {
			return errors.New("there is text outside of the XML's root")
		}
	case xml.Directive:
		return errors.New("a document type is not taken")
	}
	return nil
}

func (p *xmlParser) start(t xml.StartElement) error {
	if p.count++; p.count > p.most {
		return fmt.Errorf("the XML has more than %d elements", p.most)
	}
	if len(p.open) >= mostDepth {
		return fmt.Errorf("the XML is nested deeper than %d", mostDepth)
	}
	if len(p.open) == 0 && p.root != nil {
		return errors.New("the XML has two roots")
	}
	e := &element{prefix: t.Name.Space}
	if len(p.open) > 0 {
		e.lang = p.open[len(p.open)-1].lang
	}
	p.marks = append(p.marks, len(p.scope))
	if err := p.declare(e, t.Attr); err != nil {
		return err
	}
	var err error
	if e.name, err = p.resolve(t.Name, true); err != nil {
		return err
	}
	if err := p.attributes(e, t.Attr); err != nil {
		return err
	}
	if p.root == nil {
		p.root = e
	} else {
		top := p.open[len(p.open)-1]
		top.content = append(top.content, content{element: e})
	}
	p.open, p.raw = append(p.open, e), append(p.raw, t.Name)
	return nil
}

// declaration is the prefix that an attribute declares.
func declaration(a xml.Attr) (prefix string, ok bool) {
	if a.Name.Space == "" && a.Name.Local == "xmlns" {
		return "", true
	}
	return a.Name.Local, a.Name.Space == "xmlns"
}

func (p *xmlParser) declare(e *element, attrs []xml.Attr) error {
	for _, a := range attrs {
		prefix, ok := declaration(a)
		if !ok {
			continue
		}
		if prefix != "" && a.Value == "" || prefix == "xmlns" || prefix == "xml" || strings.Contains(prefix, ":") {
			return fmt.Errorf("the prefix %q cannot be declared so", prefix)
		}
		e.declared = append(e.declared, binding{prefix, a.Value})
	}
	if p.scope = append(p.scope, e.declared...); len(p.scope) > mostScope {
		return fmt.Errorf("the XML has more than %d prefixes at a time", mostScope)
	}
	return nil
}

func (p *xmlParser) attributes(e *element, attrs []xml.Attr) error {
	for _, a := range attrs {
		if _, ok := declaration(a); ok {
			continue
		}
		name, err := p.resolve(a.Name, false)
		if err != nil {
			return err
		}
		if a.Name.Space == "xml" && a.Name.Local == "lang" {
			e.lang = a.Value
		}
		e.attrs = append(e.attrs, xmlAttribute{name, a.Name.Space, a.Value})
	}
	return nil
}

const xmlSpace = "http://www.w3.org/XML/1998/namespace"

// resolve finds the namespace of a name. Attributes without a prefix have none.
func (p *xmlParser) resolve(n xml.Name, isElement bool) (xmlName, error) {
	switch {
	case strings.Contains(n.Local, ":"):
		return xmlName{}, fmt.Errorf("%q is no name", n.Local)
	case n.Space == "xml":
		return xmlName{xmlSpace, n.Local}, nil
	case n.Space == "" && !isElement:
		return xmlName{"", n.Local}, nil
	}
	for _, b := range slices.Backward(p.scope) {
		if b.prefix == n.Space {
			if p.spaces -= len(b.space); p.spaces < 0 {
				return xmlName{}, errors.New("the namespaces in the XML are too long for so many names")
			}
			return xmlName{b.space, n.Local}, nil
		}
	}
	if n.Space != "" {
		return xmlName{}, fmt.Errorf("nothing declares the prefix %q", n.Space)
	}
	return xmlName{"", n.Local}, nil
}

func (p *xmlParser) end(t xml.EndElement) error {
	last := len(p.open) - 1
	if last < 0 || p.raw[last] != t.Name {
		return fmt.Errorf("</%s> ends nothing", t.Name.Local)
	}
	p.scope = p.scope[:p.marks[last]]
	p.open, p.raw, p.marks = p.open[:last], p.raw[:last], p.marks[:last]
	return nil
}
