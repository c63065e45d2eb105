package vobject

import (
	"errors"
	"fmt"
	"slices"
)

// Components lists the component types that a calendar object may contain, in addition to VTIMEZONE.
var Components = []string{"VEVENT", "VTODO", "VJOURNAL", "VFREEBUSY"}

// ParseCalendar parses an iCalendar object and checks that it is a valid calendar object resource (RFC 4791, section
// 4.1). Apart from time zones, all components must have the same type and UID, as a recurring event and its overrides
// do. It returns ErrVersion unless VERSION is 2.0.
func ParseCalendar(data []byte) (calendar *Component, uid string, err error) {
	calendar, err = parse(data)
	switch {
	case err != nil:
		return nil, "", fmt.Errorf("invalid iCalendar object: %w", err)
	case calendar.Name != "VCALENDAR":
		return nil, "", fmt.Errorf("expected VCALENDAR, found %.40s", calendar.Name)
	}

	if version := calendar.text("VERSION"); version != "2.0" {
		return nil, "", fmt.Errorf("%w: found %.40q", ErrVersion, version)
	}
	if calendar.find("METHOD") != nil {
		return nil, "", errors.New("a stored calendar object must not have a METHOD property")
	}

	kind := ""
	for _, c := range calendar.Children {
		if c.Name == "VTIMEZONE" {
			continue
		}
		if !slices.Contains(Components, c.Name) {
			return nil, "", fmt.Errorf("unsupported calendar component %.40s", c.Name)
		}

		partUID := c.text("UID")
		if partUID == "" {
			return nil, "", fmt.Errorf("%s component has no UID", c.Name)
		}

		if kind != "" && (partUID != uid || c.Name != kind) {
			return nil, "", errors.New("all components of a calendar object must have the same UID and the same type")
		}
		kind, uid = c.Name, partUID
	}

	if kind == "" {
		return nil, "", errors.New("VCALENDAR is empty")
	}
	return calendar, uid, nil
}

// Kind returns the component type of a calendar object, which is one of Components.
func (c *Component) Kind() string {
	for _, part := range c.Children {
		if part.Name != "VTIMEZONE" {
			return part.Name
		}
	}
	return ""
}
