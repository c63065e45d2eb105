package pcre

import (
	"fmt"
	"strings"
)

// patternWriter renders a syntax tree in the syntax of one engine. Bytes above 127 are mapped to the private-use
// characters U+E080 to U+E0FF, which are not letters, have no case, and keep their order.
type patternWriter struct {
	re2 bool // write for package regexp rather than regexp2
	out strings.Builder

	backtracks bool // the pattern needs a backtracking engine
	newline    bool // the pattern treats a final newline in a way that package regexp cannot express
}

// byteToRune returns the character that represents a byte in engine input.
func byteToRune(c byte) rune {
	if c < 0x80 {
		return rune(c)
	}
	return 0xe000 + rune(c)
}

func (d *patternWriter) write(n *syntaxNode) {
	switch n.kind {
	case kindSet:
		d.set(&n.set)
	case kindSequence:
		d.out.WriteString("(?:")
		for _, child := range n.children {
			d.write(child)
		}
		d.out.WriteString(")")
	case kindAlternation:
		d.out.WriteString("(?:")
		for i, child := range n.children {
			if i > 0 {
				d.out.WriteString("|")
			}
			d.write(child)
		}
		d.out.WriteString(")")
	case kindRepeat:
		d.repeat(n)
	case kindCapture:
		d.group("(", n)
	case kindAtomic:
		d.backtracks = true
		d.group("(?>", n)
	case kindLookahead:
		d.backtracks = true
		d.group(pick(n.negated, "(?!", "(?="), n)
	case kindLookbehind:
		d.backtracks = true
		d.group(pick(n.negated, "(?<!", "(?<="), n)
	case kindBackref:
		d.backtracks = true
		fmt.Fprintf(&d.out, pick(n.fold, `(?:(?i:\%d))`, `(?:\%d)`), n.n)
	default:
		d.anchor(n.kind)
	}
}

func (d *patternWriter) group(open string, n *syntaxNode) {
	d.out.WriteString(open)
	d.write(n.children[0])
	d.out.WriteString(")")
}

// anchor writes a zero-width assertion. The form for package regexp ignores final newlines, because such text is
// matched by the backtracking engine.
func (d *patternWriter) anchor(kind nodeKind) {
	d.newline = d.newline || kind == kindDollar || kind == kindLineStart || kind == kindLineEnd
	switch kind {
	case kindStart:
		d.out.WriteString(`\A`)
	case kindEnd:
		d.out.WriteString(`\z`)
	case kindDollar:
		d.out.WriteString(pick(d.re2, `\z`, `\Z`))
	case kindLineStart:
		d.out.WriteString(pick(d.re2, `(?m:^)`, `(?:\A|(?<=\n)(?!\z))`))
	case kindLineEnd:
		d.out.WriteString(pick(d.re2, `(?m:$)`, `(?=\n|\z)`))
	case kindWordBoundary:
		d.out.WriteString(`\b`)
	case kindNotWordBoundary:
		d.out.WriteString(`\B`)
	}
}

func (d *patternWriter) repeat(n *syntaxNode) {
	d.group("(?:", n)
	switch {
	case n.min == 0 && n.max == -1:
		d.out.WriteString("*")
	case n.min == 1 && n.max == -1:
		d.out.WriteString("+")
	case n.min == 0 && n.max == 1:
		d.out.WriteString("?")
	case n.max == -1:
		fmt.Fprintf(&d.out, "{%d,}", n.min)
	default:
		fmt.Fprintf(&d.out, "{%d,%d}", n.min, n.max)
	}
	if n.lazy {
		d.out.WriteString("?")
	}
}

func (d *patternWriter) set(set *byteSet) {
	var ranges [][2]byte
	for c := 0; c < 256; c++ {
		if !set[c] {
			continue
		}
		from := c
		for c < 255 && set[c+1] && c+1 != 0x80 { // ASCII and non-ASCII bytes map to separate rune ranges
			c++
		}
		ranges = append(ranges, [2]byte{byte(from), byte(c)})
	}
	switch {
	case len(ranges) == 0:
		d.out.WriteString(pick(d.re2, `[^\x{0}-\x{10ffff}]`, `(?!)`))
	case len(ranges) == 1 && ranges[0][0] == ranges[0][1]:
		d.char(ranges[0][0])
	default:
		d.out.WriteString("[")
		for _, r := range ranges {
			d.char(r[0])
			if r[1] > r[0] {
				d.out.WriteString("-")
				d.char(r[1])
			}
		}
		d.out.WriteString("]")
	}
}

func (d *patternWriter) char(c byte) {
	switch {
	case c >= '0' && c <= '9', c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c == '/', c == '_':
		d.out.WriteByte(c)
	case d.re2:
		fmt.Fprintf(&d.out, `\x{%x}`, byteToRune(c))
	default:
		fmt.Fprintf(&d.out, `\u%04x`, byteToRune(c))
	}
}
