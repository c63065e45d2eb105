package vobject

import (
	"strings"
	"unicode"

	"golang.org/x/text/unicode/norm"
)

// TextMatch is a text-match condition of a CardDAV filter.
type TextMatch struct {
	Value     string // must already be normalized with Collate
	Collation string // one of Collations
	MatchType string // equals, contains, starts-with or ends-with
	Negate    bool
}

// Collations lists the supported collations (RFC 4790, RFC 5051).
var Collations = []string{"i;ascii-casemap", "i;octet", "i;unicode-casemap"}

// MatchTypes lists the supported values of the match-type attribute (RFC 6352, section 10.5.4).
var MatchTypes = []string{"equals", "contains", "starts-with", "ends-with"}

func (t *TextMatch) matches(text string) bool {
	want := t.Value
	got := Collate(t.Collation, text)
	var ok bool
	switch t.MatchType {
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

// Collate returns a normalized form of text, such that strings that are equal under the collation have the same form.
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

// Fold returns a normalized form of text that ignores case, in any script, and invisible characters. Some other
// distinct strings also get the same form.
func Fold(text string) string {
	return strings.NewReplacer("ß", "SS", "ẞ", "SS").Replace(Collate("i;unicode-casemap", StripInvisible(text)))
}

// StripInvisible removes invisible characters such as the soft hyphen. Case-insensitive file systems may ignore them
// when comparing names.
func StripInvisible(text string) string {
	return strings.Map(func(r rune) rune {
		if r > unicode.MaxASCII && unicode.In(r, unicode.Cf, unicode.Other_Default_Ignorable_Code_Point, unicode.Variation_Selector) {
			return -1
		}
		return r
	}, text)
}
