package webdav

import (
	"slices"
	"strings"
	"unicode/utf8"
)

// xmlHead begins every body of XML. Windows understands DAV: only with a prefix.
const xmlHead = `<?xml version="1.0" encoding="utf-8"?>` + "\n"

// appendText adds text, or the value of an attribute. What XML cannot say becomes U+FFFD.
func appendText(b []byte, text string) []byte {
	plain := 0
	for i := 0; i < len(text); {
		c, n := rune(text[i]), 1
		if c >= utf8.RuneSelf {
			c, n = utf8.DecodeRuneInString(text[i:])
		}
		escaped := escapeRune(c, n)
		if escaped != "" {
			b = append(append(b, text[plain:i]...), escaped...)
			plain = i + n
		}
		i += n
	}
	return append(b, text[plain:]...)
}

// escapeRune is what stands for a character of n bytes; empty: itself.
func escapeRune(c rune, n int) string {
	switch {
	case c == '&':
		return "&amp;"
	case c == '<':
		return "&lt;"
	case c == '>':
		return "&gt;"
	case c == '"':
		return "&#34;"
	case c == '\t':
		return "&#9;"
	case c == '\n':
		return "&#10;"
	case c == '\r':
		return "&#13;"
	case c < ' ', c == utf8.RuneError && n == 1, c == 0xfffe, c == 0xffff:
		return "\ufffd"
	}
	return ""
}

// appendOpen begins an element: <D:local> for those of DAV:, with a declaration of their own for others.
func appendOpen(b []byte, n xmlName) []byte {
	b = append(b, '<')
	b = appendQName(b, n)
	switch n.space {
	case davSpace, "":
	default:
		b = append(b, ` xmlns:x="`...)
		b = appendText(b, n.space)
		b = append(b, '"')
	}
	return b
}

func appendQName(b []byte, n xmlName) []byte {
	switch n.space {
	case davSpace:
		b = append(b, "D:"...)
	case "":
	default:
		b = append(b, "x:"...)
	}
	return append(b, n.local...)
}

// appendElement adds an element with its content, which is XML.
func appendElement(b []byte, n xmlName, inner string) []byte {
	b = appendOpen(b, n)
	if inner == "" {
		return append(b, "/>"...)
	}
	b = append(append(b, '>'), inner...)
	return appendClose(b, n)
}

func appendClose(b []byte, n xmlName) []byte {
	b = append(b, "</"...)
	b = appendQName(b, n)
	return append(b, '>')
}

// inner is what is in the element, as XML that means the same wherever it is put.
func (e *element) inner() string {
	var b []byte
	for _, c := range e.content {
		b = appendContent(b, c, nil)
	}
	return string(b)
}

// outer is the element itself, as inner.
func (e *element) outer() string {
	return string(appendContent(nil, content{element: e}, nil))
}

// appendContent adds what a client sent. The scope has what is declared around it, as far as it was written.
func appendContent(b []byte, c content, scope []binding) []byte {
	e := c.element
	if e == nil {
		return appendText(b, c.text)
	}
	declared := slices.Clone(e.declared)
	need := func(prefix, space string) {
		if prefix == "xml" || slices.ContainsFunc(declared, func(d binding) bool { return d.prefix == prefix }) {
			return
		}
		for _, d := range slices.Backward(scope) {
			if d.prefix == prefix {
				if d.space != space {
					break
				}
				return
			}
		}
		declared = append(declared, binding{prefix, space})
	}
	need(e.prefix, e.name.space)
	for _, a := range e.attrs {
		if a.prefix != "" {
			need(a.prefix, a.name.space)
		}
	}
	tag := qualified(e.prefix, e.name.local)
	b = append(append(b, '<'), tag...)
	for _, d := range declared {
		b = appendAttribute(b, strings.TrimSuffix("xmlns:"+d.prefix, ":"), d.space)
	}
	for _, a := range e.attrs {
		b = appendAttribute(b, qualified(a.prefix, a.name.local), a.value)
	}
	if len(e.content) == 0 {
		return append(b, "/>"...)
	}
	b = append(b, '>')
	scope = append(slices.Clip(scope), declared...)
	for _, c := range e.content {
		b = appendContent(b, c, scope)
	}
	return append(append(append(b, "</"...), tag...), '>')
}

func qualified(prefix, local string) string {
	if prefix == "" {
		return local
	}
	return prefix + ":" + local
}

func appendAttribute(b []byte, name, value string) []byte {
	b = append(append(append(b, ' '), name...), `="`...)
	return append(appendText(b, value), '"')
}
