package pcre

import "strings"

// literalPattern is a fixed string with optional anchors, such as ^/api/, \.php$ or ^/$. Most patterns in real
// configurations have this form, and are matched without a regexp engine.
type literal struct {
	text  string
	start bool // anchored at the start of the text
	end   nodeKind
}

// literalOf returns p as a literalPattern, or nil if it is not one.
func literalOf(p *pattern) *literal {
	kids := []*node{p.root}
	if p.root.kind == kindSequence {
		kids = p.root.kids
	}
	l := &literal{end: kindSet}
	if len(kids) > 0 && kids[0].kind == kindStart {
		l.start, kids = true, kids[1:]
	}
	if n := len(kids); n > 0 && (kids[n-1].kind == kindEnd || kids[n-1].kind == kindDollar) {
		l.end, kids = kids[n-1].kind, kids[:n-1]
	}
	var text strings.Builder
	for _, n := range kids {
		c, one := n.set.single()
		if n.kind != kindSet || !one {
			return nil
		}
		text.WriteByte(c)
	}
	l.text = text.String()
	return l
}

// index returns the position of the first match in text, or -1.
func (l *literal) index(text string) int {
	if l.end == kindDollar && strings.HasSuffix(text, "\n") {
		if at := l.within(text[:len(text)-1]); at >= 0 {
			return at
		}
	}
	return l.within(text)
}

// indexStrict is like index, but does not let $ match before a final newline.
func (l *literal) within(text string) int {
	at := 0
	switch {
	case l.end != kindSet:
		at = len(text) - len(l.text)
	case !l.start:
		return strings.Index(text, l.text)
	}
	if at < 0 || l.start && at > 0 || !strings.HasPrefix(text[at:], l.text) {
		return -1
	}
	return at
}
