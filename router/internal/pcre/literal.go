package pcre

import "strings"

// literal is a pattern that is a text, perhaps bound to an end: ^/api/, \.php$, ^/$. Most patterns of most files are.
// It is looked for without an engine.
type literal struct {
	text  string
	start bool // at the start of the text
	end   nodeKind
}

// literalOf is nil when the pattern is more than that.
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

// index is where it begins in text, or -1.
func (l *literal) index(text string) int {
	if l.end == kindDollar && strings.HasSuffix(text, "\n") {
		if at := l.within(text[:len(text)-1]); at >= 0 {
			return at
		}
	}
	return l.within(text)
}

// within is index where the end of the text is its last byte.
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
