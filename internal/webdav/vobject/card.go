package vobject

import (
	"errors"
	"fmt"
	"strings"
)

// ErrVersion is returned for a well-formed vCard with an unsupported VERSION.
var ErrVersion = errors.New("unsupported VERSION (want 3.0 or 4.0)")

// ParseCard parses a single vCard and checks that it has a UID. It returns ErrVersion unless VERSION is 3.0 or 4.0.
func ParseCard(data []byte) (card *Component, uid string, err error) {
	card, err = parse(data)
	switch {
	case err != nil:
		return nil, "", fmt.Errorf("invalid vCard: %w", err)
	case card.Name != "VCARD":
		return nil, "", fmt.Errorf("expected VCARD, found %.40s", card.Name)
	}

	if version := card.text("VERSION"); version != "3.0" && version != "4.0" {
		return nil, "", fmt.Errorf("%w: found %.40q", ErrVersion, version)
	}
	if uid = card.text("UID"); uid == "" {
		return nil, "", errors.New("vCard has no UID")
	}
	return card, uid, nil
}

// SelectProps returns a vCard that contains only the properties named in values, copied verbatim. A property for which
// values[name] is false is written without its value. BEGIN, END and VERSION are always kept.
func SelectProps(data []byte, values map[string]bool) []byte {
	var out []byte
	keep := false
	for line := range strings.Lines(string(data)) {
		if line[0] == ' ' || line[0] == '\t' {
			if keep {
				out = append(out, line...)
			}
			continue
		}

		p, err := parseLine(strings.TrimRight(line, "\r\n") + ":") // in a folded line, the colon may follow later
		full, requested := values[p.Name]
		if !requested && p.Group != "" {
			full, requested = values[p.Group+"."+p.Name]
		}

		frame := p.Name == "BEGIN" || p.Name == "END" || p.Name == "VERSION"
		switch keep = err == nil && (frame || (requested && full)); {
		case keep:
			out = append(out, line...)
		case requested && err == nil:
			out = append(out, p.Name+":\r\n"...)
		}
	}
	return out
}
