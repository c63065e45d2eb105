package vobject

import (
	"strings"
	"testing"
)

func cardText(lines string) string {
	return "BEGIN:VCARD\nVERSION:3.0\nUID:u\n" + lines + "\nEND:VCARD\n"
}

func TestParseCardValidatesObject(t *testing.T) {
	for name, tt := range map[string]struct {
		text, want string // want is a substring of the error; empty means success
	}{
		"a card":                       {cardText("FN:Ann"), ""},
		"no UID":                       {strings.Replace(cardText(""), "UID:u", "X:u", 1), "no UID"},
		"UID only in a nested card":    {"BEGIN:VCARD\nVERSION:3.0\n" + cardText("") + "END:VCARD", "no UID"},
		"another component":            {"BEGIN:VLIST\nEND:VLIST", "expected VCARD"},
		"two cards":                    {cardText("") + cardText(""), "outside"},
		"truncated":                    {"BEGIN:VCARD\nVERSION:3.0", "unexpected end"},
		"a line without a colon":       {cardText("X;Y=Z"), "missing colon"},
		"mismatched END":               {"BEGIN:VCARD\nEND:VLIST", "does not match BEGIN"},
		"deep components":              {strings.Repeat("BEGIN:A\n", 100), "deeper"},
		"invalid UTF-8":                {cardText("NOTE:\xff"), "UTF-8"},
		"fold inside a UTF-8 sequence": {cardText("NOTE:\xc3\r\n \xa4"), ""},
		"unclosed quote":               {cardText(`X;Y="a:b`), "unterminated"},
		"folds everywhere":             {cardText("NOTE:" + strings.Repeat("a\r\n ", 1_000_000)), ""},
		"huge parameter":               {cardText("NOTE;X=" + strings.Repeat("a", 4_000_000) + ":x"), ""},
	} {
		t.Run(name, func(t *testing.T) {
			_, _, err := ParseCard([]byte(tt.text))
			if (err == nil) != (tt.want == "") || (err != nil && !strings.Contains(err.Error(), tt.want)) {
				t.Errorf("%.200q: %v, want %q", tt.text, err, tt.want)
			}
		})
	}
}
