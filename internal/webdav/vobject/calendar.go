package vobject

import (
	"errors"
	"fmt"
	"slices"
)

// Components that an entry of a calendar can be.
var Components = []string{"VEVENT", "VTODO", "VJOURNAL", "VFREEBUSY"}

// Calendar reads an iCalendar object as a calendar takes it (RFC 4791, 4.1): components of one kind with one UID,
// which are an event with instances that are others, and their time zones.
func Calendar(data []byte) (calendar *Component, uid string, err error) {
	calendar, err = parse(data)
	switch {
	case err != nil:
		return nil, "", fmt.Errorf("this is no iCalendar object: %w", err)
	case calendar.Name != "VCALENDAR":
		return nil, "", fmt.Errorf("this is a %.40s and no VCALENDAR", calendar.Name)
	}
	if version := calendar.text("VERSION"); version != "2.0" {
		return nil, "", ErrVersion
	}
	if calendar.find("METHOD") != nil {
		return nil, "", errors.New("an object with a METHOD is a message, not an entry of a calendar")
	}
	kind := ""
	for _, c := range calendar.Parts {
		if c.Name == "VTIMEZONE" {
			continue
		}
		if !slices.Contains(Components, c.Name) {
			return nil, "", fmt.Errorf("a calendar has no %.40s in it", c.Name)
		}
		is := c.text("UID")
		if is == "" {
			return nil, "", fmt.Errorf("the %s has no UID", c.Name)
		}
		if kind != "" && (is != uid || c.Name != kind) {
			return nil, "", errors.New("an entry has one UID, and components of one kind")
		}
		kind, uid = c.Name, is
	}
	if kind == "" {
		return nil, "", errors.New("there is nothing in the VCALENDAR")
	}
	return calendar, uid, nil
}

// Kind is what an entry of a calendar is, one of Components.
func (c *Component) Kind() string {
	for _, part := range c.Parts {
		if part.Name != "VTIMEZONE" {
			return part.Name
		}
	}
	return ""
}
