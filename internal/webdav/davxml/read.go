package davxml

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
	MaxBytes    = 1 << 20
	mostDepth   = 64
	MaxElements = 10_000
	MaxBindings = 1000 // declarations of namespaces that count for one element
)

const Namespace = "DAV:"

// Name is the name of an element: its namespace, empty for none, and its local part.
type Name struct{ Space, Local string }

// Element is an element of a body. Its names keep their prefixes, which RFC 4918, 4.3, wants in values of properties.
type Element struct {
	Name     Name
	prefix   string
	Lang     string // xml:lang, inherited
	declared []binding
	attrs    []xmlAttribute
	content  []content
}

// binding is a declaration of a namespace: xmlns:prefix, or xmlns where the prefix is empty.
type binding struct{ prefix, space string }

type xmlAttribute struct {
	name   Name
	prefix string
	value  string
}

// content is a text or an element.
type content struct {
	text    string
	element *Element
}

// Children are the children that are elements.
func (e *Element) Children() (children []*Element) {
	for _, c := range e.content {
		if c.element != nil {
			children = append(children, c.element)
		}
	}
	return children
}

// Child is the first element in it of the namespace DAV: with the name, or nil.
func (e *Element) Child(local string) *Element {
	for _, c := range e.content {
		if c.element != nil && c.element.Is(local) {
			return c.element
		}
	}
	return nil
}

func (e *Element) Is(local string) bool { return e.Name == Name{Namespace, local} }

// Text is the text directly in it.
func (e *Element) Text() string {
	var all strings.Builder
	for _, c := range e.content {
		all.WriteString(c.text)
	}
	return all.String()
}

// ErrTooLarge says that a body has more bytes than anything in WebDAV needs.
var ErrTooLarge = errors.New("the body has too many bytes for XML")

// Parse reads a body. It is nil where there is none. A document type is refused, so there are no entities to
// expand; so are prefixes that nothing declares.
func Parse(r io.Reader) (*Element, error) { return ParseLarge(r, 1) }

// ParseLarge is Parse for a body that can be times as long.
func ParseLarge(r io.Reader, times int) (*Element, error) {
	data, err := io.ReadAll(io.LimitReader(r, int64(times)*MaxBytes+1))
	switch {
	case err != nil:
		return nil, err
	case len(data) > times*MaxBytes:
		return nil, ErrTooLarge
	case len(data) == 0:
		return nil, nil
	}
	p := xmlParser{
		in:   xml.NewDecoder(bytes.NewReader(bytes.TrimPrefix(data, []byte("\ufeff")))),
		most: times * MaxElements, spaces: times * MaxBytes,
	}
	return p.document()
}

type xmlParser struct {
	in    *xml.Decoder
	root  *Element
	open  []*Element
	raw   []xml.Name // of those that are open, as they are spelt
	scope []binding  // the later counts
	marks []int      // how long scope was before each open element
	count int
	most  int // elements

	// spaces is how many bytes of namespaces names can still have. An answer spells the namespace of each name, so a long one
	// that a body declares once and uses often would take all memory.
	spaces int
}

func (p *xmlParser) document() (*Element, error) {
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
	e := &Element{prefix: t.Name.Space}
	if len(p.open) > 0 {
		e.Lang = p.open[len(p.open)-1].Lang
	}
	p.marks = append(p.marks, len(p.scope))
	if err := p.declare(e, t.Attr); err != nil {
		return err
	}
	var err error
	if e.Name, err = p.resolve(t.Name, true); err != nil {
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

func (p *xmlParser) declare(e *Element, attrs []xml.Attr) error {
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
	if p.scope = append(p.scope, e.declared...); len(p.scope) > MaxBindings {
		return fmt.Errorf("the XML has more than %d prefixes at a time", MaxBindings)
	}
	return nil
}

func (p *xmlParser) attributes(e *Element, attrs []xml.Attr) error {
	for _, a := range attrs {
		if _, ok := declaration(a); ok {
			continue
		}
		name, err := p.resolve(a.Name, false)
		if err != nil {
			return err
		}
		if a.Name.Space == "xml" && a.Name.Local == "lang" {
			e.Lang = a.Value
		}
		e.attrs = append(e.attrs, xmlAttribute{name, a.Name.Space, a.Value})
	}
	return nil
}

const xmlSpace = "http://www.w3.org/XML/1998/namespace"

// resolve finds the namespace of a name. Attributes without a prefix have none.
func (p *xmlParser) resolve(n xml.Name, isElement bool) (Name, error) {
	switch {
	case strings.Contains(n.Local, ":"):
		return Name{}, fmt.Errorf("%q is no name", n.Local)
	case n.Space == "xml":
		return Name{xmlSpace, n.Local}, nil
	case n.Space == "" && !isElement:
		return Name{"", n.Local}, nil
	}
	for _, b := range slices.Backward(p.scope) {
		if b.prefix == n.Space {
			if p.spaces -= len(b.space); p.spaces < 0 {
				return Name{}, errors.New("the namespaces in the XML are too long for so many names")
			}
			return Name{b.space, n.Local}, nil
		}
	}
	if n.Space != "" {
		return Name{}, fmt.Errorf("nothing declares the prefix %q", n.Space)
	}
	return Name{"", n.Local}, nil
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

// Attr is the value of an attribute without a namespace.
func (e *Element) Attr(local string) string {
	i := slices.IndexFunc(e.attrs, func(a xmlAttribute) bool { return a.name == Name{"", local} })
	if i < 0 {
		return ""
	}
	return e.attrs[i].value
}
