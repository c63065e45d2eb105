package vobject

import (
	"strings"
	"unicode"

	"golang.org/x/text/unicode/norm"
)

// Text is what a text has to be like.
type Text struct {
	Value     string // as Collate makes it: it is compared with many
	Collation string // one of Collations
	Kind      string // equals, contains, starts-with or ends-with
	Negate    bool
}

// Collations are the ways to compare texts.
var Collations = []string{"i;ascii-casemap", "i;octet", "i;unicode-casemap"}

// Kinds are the ways in which a text can match.
var Kinds = []string{"equals", "contains", "starts-with", "ends-with"}

func (t *Text) matches(text string) bool {
	want, got := t.Value, Collate(t.Collation, text)
	var ok bool
	switch t.Kind {
	case "equals":
		ok = got == want
	case "starts-with":
		ok = strings.HasPrefix(got, want)
	case "ends-with":
		ok = strings.HasSuffix(got, want)
	default:
		ok = strings.Contains(got, want)
	}
	return ok != t.Negate
}

// Collate makes texts equal that a collation calls so.
func Collate(collation, text string) string {
	switch collation {
	case "i;octet":
		return text
	case "i;ascii-casemap": // RFC 4790, 9.2
		return strings.Map(func(r rune) rune {
			if r >= 'a' && r <= 'z' {
				return r - 'a' + 'A'
			}
			return r
		}, text)
	}
	return norm.NFKD.String(strings.Map(unicode.ToTitle, text)) // RFC 5051
}

// Fold makes texts equal that differ by case, in any alphabet, or by what nobody sees. It may make a few more equal.
func Fold(text string) string {
	return strings.NewReplacer("ß", "SS", "ẞ", "SS").Replace(Collate("i;unicode-casemap", Visible(text)))
}

// Visible leaves out characters that nobody sees, such as a soft hyphen. File systems that ignore case can ignore them, too.
func Visible(text string) string {
	return strings.Map(func(r rune) rune {
		if r > unicode.MaxASCII && unicode.In(r, unicode.Cf, unicode.Other_Default_Ignorable_Code_Point, unicode.Variation_Selector) {
			return -1
		}
		return r
	}, text)
}
