package vobject

import (
	"strings"
	"testing"
	"time"
)

// expandedTimes returns the times of an object's instances in 2027, without property names. Each instance is
// START[..END][@RECURRENCE-ID].
func expandedTimes(t *testing.T, object string, floating *Zone) string {
	year := Range{parseTestTime(t, "2027-01-01 00:00"), parseTestTime(t, "2028-01-01 00:00")}
	separators := map[string]string{"DTSTART": " ", "DTEND": "..", "RECURRENCE-ID": "@"}
	times := ""
	for line := range strings.Lines(string(NewExpander(year, floating).Expand([]byte(object)))) {
		if p, err := parseLine(strings.TrimSpace(line)); err == nil && separators[p.Name] != "" {
			times += separators[p.Name] + strings.TrimPrefix(p.Value, "2027")
		}
	}
	return strings.TrimSpace(times)
}

func TestExpandResolvesZoneNames(t *testing.T) {
	for id, want := range map[string]string{
		"Anywhere ":                             "0705T080000Z",
		"Europe/Berlin ":                        "0705T080000Z",
		`"Pacific Standard Time"`:               "0705T170000Z",
		"/Europe/Berlin":                        "0705T080000Z",
		"/mozilla.org/20050126_1/Europe/Berlin": "0705T080000Z",
		"/example.org/Olson_20011030_5/America/Argentina/Salta": "0705T130000Z",
		"/example.org/Nowhere": "0705T100000Z",

		"europe/berlin":    "0705T080000Z",
		"AMERICA/NEW_YORK": "0705T140000Z",
		`"(UTC+01:00) Amsterdam, Berlin, Bern, Rome, Stockholm, Vienna"`: "0705T080000Z",
		`"(GMT+10:00) Canberra, Melbourne, Sydney"`:                      "0705T000000Z",
		`"(UTC+05:30) Chennai, Kolkata, Mumbai, New Delhi"`:              "0705T043000Z",
		`"(UTC) Edinburgh, London"`:                                      "0705T090000Z",
		`"(UTC-05:00) Eastern Time (US & Canada)"`:                       "0705T140000Z",
		`"(UTC+02:00) Berlin"`:                                           "0705T100000Z",
		`"(UTC+01:00) Nowhere"`:                                          "0705T100000Z",
	} {
		if got := expandedTimes(t, calendarText("VEVENT\nDTSTART;TZID="+id+":20270705T100000"), &Zone{}); got != want {
			t.Errorf("TZID %q: %s, want %s", id, got, want)
		}
	}

	empty := strings.Replace(calendarText("VEVENT\nDTSTART;TZID=Asia/Tokyo:20270705T100000"), berlin, "BEGIN:VTIMEZONE\nTZID:Asia/Tokyo\nEND:VTIMEZONE\n", 1)
	if got, want := expandedTimes(t, empty, &Zone{}), "0705T010000Z"; got != want {
		t.Errorf("VTIMEZONE without observances: %s, want %s", got, want)
	}
}

func TestWindowsZonesExist(t *testing.T) {
	for windows, name := range windowsZones {
		if _, err := time.LoadLocation(name); err != nil {
			t.Errorf("%s: %v", windows, err)
		}
	}
}

func TestExpandAcceptsMixedTimeForms(t *testing.T) {
	const (
		twice    = "\nRRULE:FREQ=DAILY;COUNT=2"
		zoned    = "VEVENT\nDTSTART;TZID=Anywhere:20270705T100000" + twice
		utc      = "VEVENT\nDTSTART:20270705T080000Z" + twice
		floating = "VEVENT\nDTSTART:20270705T100000" + twice
		allDay   = "VEVENT\nDTSTART;VALUE=DATE:20270705" + twice
		first    = "0705T080000Z@0705T080000Z"
		toDay    = "\nDTSTART;VALUE=DATE:20270709"
		toTime   = "\nDTSTART:20270709T120000Z"
	)

	inUTC, inBerlin, inNewYork := &Zone{}, ParseZone([]byte(calendarText())), &Zone{}
	var err error
	if inNewYork.location, err = time.LoadLocation("America/New_York"); err != nil {
		t.Fatal(err)
	}

	for name, tt := range map[string]struct {
		object   string
		floating *Zone
		want     string
	}{
		"zoned, floating EXDATE":            {calendarText(zoned + "\nEXDATE:20270706T100000"), inUTC, first},
		"zoned, UTC EXDATE":                 {calendarText(zoned + "\nEXDATE:20270706T080000Z"), inUTC, first},
		"zoned, date EXDATE":                {calendarText(zoned + "\nEXDATE;VALUE=DATE:20270706"), inUTC, first},
		"zoned, EXDATE at another time":     {calendarText(zoned + "\nEXDATE:20270706T100000Z"), inUTC, first + " 0706T080000Z@0706T080000Z"},
		"UTC, floating EXDATE":              {calendarText(utc + "\nEXDATE:20270706T080000"), inBerlin, first},
		"floating, EXDATE with Z added":     {calendarText(floating + "\nEXDATE:20270706T100000Z"), inBerlin, first},
		"floating, converted EXDATE":        {calendarText(floating + "\nEXDATE:20270706T080000Z"), inBerlin, first},
		"all-day, zoned EXDATE":             {calendarText(allDay + "\nEXDATE;TZID=Anywhere:20270706T000000"), inUTC, "0705@0705"},
		"all-day, EXDATE at UTC midnight":   {calendarText(allDay + "\nEXDATE:20270706T000000Z"), inNewYork, "0705@0705"},
		"all-day, EXDATE at UTC noon":       {calendarText(allDay + "\nEXDATE:20270706T120000Z"), inUTC, "0705@0705"},
		"all-day, EXDATE at Tokyo midnight": {calendarText(allDay + "\nEXDATE:20270705T150000Z"), inUTC, "0705@0705"},
		"all-day, EXDATE at midnight of a defined zone": {
			strings.ReplaceAll(calendarText(allDay+"\nEXDATE:20270705T110000Z"), "+0200", "+1300"), inUTC, "0705@0705",
		},
		"all-day moved":                     {calendarText(allDay, "VEVENT\nRECURRENCE-ID;VALUE=DATE:20270706"+toDay), inNewYork, "0705@0705 0709@0706"},
		"all-day moved, zoned ID":           {calendarText(allDay, "VEVENT\nRECURRENCE-ID;TZID=Anywhere:20270706T000000"+toDay), inUTC, "0705@0705 0709@0706"},
		"all-day moved, UTC ID":             {calendarText(allDay, "VEVENT\nRECURRENCE-ID:20270705T220000Z"+toDay), inUTC, "0705@0705 0709@0706"},
		"all-day moved to a time":           {calendarText(allDay, "VEVENT\nRECURRENCE-ID;VALUE=DATE:20270706"+toTime), inBerlin, "0705@0705 0709T120000Z@0706"},
		"zoned moved to a day":              {calendarText(zoned, "VEVENT\nRECURRENCE-ID;TZID=Anywhere:20270706T100000"+toDay), inUTC, first + " 0709@0706T080000Z"},
		"zoned moved, date ID":              {calendarText(zoned, "VEVENT\nRECURRENCE-ID;VALUE=DATE:20270706"+toTime), inUTC, first + " 0709T120000Z@0706T080000Z"},
		"zoned moved, floating ID":          {calendarText(zoned, "VEVENT\nRECURRENCE-ID:20270706T100000"+toTime), inUTC, first + " 0709T120000Z@0706T080000Z"},
		"override without a series":         {calendarText("VEVENT\nRECURRENCE-ID;VALUE=DATE:20270706" + toTime), inUTC, "0709T120000Z@0706"},
		"zoned, floating RDATE":             {calendarText(zoned + "\nRDATE:20270706T100000"), inUTC, first + " 0706T080000Z@0706T080000Z"},
		"all-day across a change of offset": {calendarText("VEVENT\nDTSTART;VALUE=DATE:20270328\nDTEND;VALUE=DATE:20270329" + twice), inBerlin, "0328..0329@0328 0329..0330@0329"},
		"empty RRULE":                       {calendarText("VEVENT\nDTSTART:20270705T080000Z\nRRULE:"), inUTC, "0705T080000Z"},
	} {
		if got := expandedTimes(t, tt.object, tt.floating); got != tt.want {
			t.Errorf("%s: %s, want %s", name, got, tt.want)
		}
	}
}
