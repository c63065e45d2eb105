package vobject

import (
	"errors"
	"fmt"
	"strings"
)

// ErrVersion says that a card is one, of a version that books do not take.
var ErrVersion = errors.New("vCards have version 3.0 or 4.0 here")

// Card reads a vCard as an address book takes it: one card of a known version, with a UID.
func Card(data []byte) (card *Component, uid string, err error) {
	card, err = parse(data)
	switch {
	case err != nil:
		return nil, "", fmt.Errorf("this is no vCard: %w", err)
	case card.Name != "VCARD":
		return nil, "", fmt.Errorf("this is a %.40s and no vCard", card.Name)
	}
	if version := card.text("VERSION"); version != "3.0" && version != "4.0" {
		return nil, "", ErrVersion
	}
	if uid = card.text("UID"); uid == "" {
		return nil, "", errors.New("the vCard has no UID")
	}
	return card, uid, nil
}

// Select gives of a vCard only the lines of these properties, as they are written, without the value where
// values[name] is false. What makes it a vCard stays.
func Select(data []byte, values map[string]bool) []byte {
	var out []byte
	keep := false
	for line := range strings.Lines(string(data)) {
		if line[0] == ' ' || line[0] == '\t' {
			if keep {
				out = append(out, line...)
			}
			continue
		}
		p, err := parseLine(strings.TrimRight(line, "\r\n") + ":") // the colon may be on the next line
		full, asked := values[p.Name]
		if !asked && p.Group != "" {
			full, asked = values[p.Group+"."+p.Name]
		}
		frame := p.Name == "BEGIN" || p.Name == "END" || p.Name == "VERSION"
		switch keep = err == nil && (frame || asked && full); {
		case keep:
			out = append(out, line...)
		case asked && err == nil:
			out = append(out, p.Name+":\r\n"...)
		}
	}
	return out
}
