package vobject

import (
	"regexp"
	"strings"
	"time"
)

// titleCase capitalizes each word of a zone name, which is how nearly all IANA names of the form Area/City are written.
func titleCase(name string) string {
	b := []byte(strings.ToLower(name))
	for i, c := range b {
		if 'a' <= c && c <= 'z' && (i == 0 || strings.IndexByte("/_-", b[i-1]) >= 0) {
			b[i] -= 'a' - 'A'
		}
	}
	return string(b)
}

// displayName matches Outlook's name for a zone, such as "(UTC+01:00) Amsterdam, Berlin".
var displayName = regexp.MustCompile(`^\((?:UTC|GMT)(?:([+-]\d\d)[:.](\d\d))?\) *(.{1,100})$`)

// locationOfDisplayName returns the zone of the first place in a display name that has the stated standard offset, or nil.
func locationOfDisplayName(id string, budget *workBudget) *time.Location {
	m := displayName.FindStringSubmatch(id)
	if m == nil {
		return nil
	}

	offset, _ := parseOffset(m[1] + m[2]) // zero if the name has none
	var names []string
	if region, ok := strings.CutSuffix(m[3], " Time (US & Canada)"); ok && windowsZones[region+" Standard Time"] != "" {
		names = append(names, windowsZones[region+" Standard Time"])
	}

	for city := range strings.SplitSeq(m[3], ",") {
		for _, area := range []string{"Europe/", "America/", "Asia/", "Australia/", "Africa/", "Pacific/", "Atlantic/"} {
			names = append(names, area+titleCase(strings.ReplaceAll(strings.TrimSpace(city), " ", "_")))
		}
	}

	for _, name := range names {
		if !budget.spend(100) {
			break
		}
		if location, err := time.LoadLocation(name); err == nil && standardOffset(location) == offset {
			return location
		}
	}
	return nil
}

// standardOffset returns the UTC offset of a zone in winter. The year is fixed, so that results do not depend on the clock.
func standardOffset(location *time.Location) time.Duration {
	_, january := time.Date(2025, time.January, 1, 0, 0, 0, 0, location).Zone()
	_, july := time.Date(2025, time.July, 1, 0, 0, 0, 0, location).Zone()
	return time.Duration(min(january, july)) * time.Second
}
