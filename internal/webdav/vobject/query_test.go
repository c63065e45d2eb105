package vobject

import (
	"slices"
	"strings"
	"testing"
	"time"
)

const berlin = `BEGIN:VTIMEZONE
TZID:Anywhere
BEGIN:STANDARD
DTSTART:19701025T030000
RRULE:FREQ=YEARLY;BYMONTH=10;BYDAY=-1SU
TZOFFSETFROM:+0200
TZOFFSETTO:+0100
END:STANDARD
BEGIN:DAYLIGHT
DTSTART:19700329T020000
RRULE:FREQ=YEARLY;BYMONTH=3;BYDAY=-1SU
TZOFFSETFROM:+0100
TZOFFSETTO:+0200
END:DAYLIGHT
END:VTIMEZONE
`

// calendarText builds a calendar object. Each argument is a component name followed by its content lines.
func calendarText(components ...string) string {
	text := "BEGIN:VCALENDAR\nVERSION:2.0\n" + berlin
	for _, c := range components {
		name, lines, _ := strings.Cut(c, "\n")
		text += "BEGIN:" + name + "\nUID:u\n" + lines + "\nEND:" + name + "\n"
	}
	return text + "END:VCALENDAR\n"
}

func parseTestTime(t *testing.T, text string) time.Time {
	t.Helper()
	if text == "" {
		return time.Time{}
	}
	at, err := time.Parse("2006-01-02 15:04", text)
	if err != nil {
		t.Fatal(err)
	}
	return at
}

// Covers the time-range tables of RFC 4791, section 9.9, and recurring components.
func TestQueryMatchesTimeRange(t *testing.T) {
	for name, tt := range map[string]struct {
		object     string
		start, end string // in UTC
		want       bool
	}{
		"before an event":                    {calendarText("VEVENT\nDTSTART:20260110T100000Z\nDTEND:20260110T110000Z"), "2026-01-10 09:00", "2026-01-10 10:00", false},
		"into an event":                      {calendarText("VEVENT\nDTSTART:20260110T100000Z\nDTEND:20260110T110000Z"), "2026-01-10 09:00", "2026-01-10 10:01", true},
		"from the end of an event":           {calendarText("VEVENT\nDTSTART:20260110T100000Z\nDTEND:20260110T110000Z"), "2026-01-10 11:00", "2026-01-10 12:00", false},
		"from the last minute of a duration": {calendarText("VEVENT\nDTSTART:20260110T100000Z\nDURATION:PT1H30M"), "2026-01-10 11:29", "", true},
		"from the end of a duration":         {calendarText("VEVENT\nDTSTART:20260110T100000Z\nDURATION:PT1H30M"), "2026-01-10 11:30", "", false},
		"zero-length event at range start":   {calendarText("VEVENT\nDTSTART:20260110T100000Z"), "2026-01-10 10:00", "2026-01-10 10:01", true},
		"zero-length event at range end":     {calendarText("VEVENT\nDTSTART:20260110T100000Z"), "", "2026-01-10 10:00", false},
		"late on a day":                      {calendarText("VEVENT\nDTSTART;VALUE=DATE:20260110"), "2026-01-10 23:00", "2026-01-11 10:00", true},
		"after a day":                        {calendarText("VEVENT\nDTSTART;VALUE=DATE:20260110"), "2026-01-11 00:00", "", false},
		"winter time":                        {calendarText("VEVENT\nDTSTART;TZID=Anywhere:20260110T100000"), "2026-01-10 09:00", "2026-01-10 09:01", true},
		"summer time":                        {calendarText("VEVENT\nDTSTART;TZID=Anywhere:20260710T100000"), "2026-07-10 08:00", "2026-07-10 08:01", true},
		"weekly, years later":                {calendarText("VEVENT\nDTSTART;TZID=Anywhere:20200106T100000\nRRULE:FREQ=WEEKLY"), "2026-07-06 08:00", "2026-07-06 08:01", true},
		"weekly, another day":                {calendarText("VEVENT\nDTSTART;TZID=Anywhere:20200106T100000\nRRULE:FREQ=WEEKLY"), "2026-07-07 00:00", "2026-07-12 00:00", false},
		"weekly with EXDATE":                 {calendarText("VEVENT\nDTSTART;TZID=Anywhere:20200106T100000\nRRULE:FREQ=WEEKLY\nEXDATE;TZID=Anywhere:20260706T100000"), "2026-07-06 00:00", "2026-07-07 00:00", false},
		"weekly with RDATE":                  {calendarText("VEVENT\nDTSTART;TZID=Anywhere:20200106T100000\nRRULE:FREQ=WEEKLY\nRDATE;TZID=Anywhere:20260708T100000"), "2026-07-08 08:00", "2026-07-08 08:01", true},
		"weekly, at UNTIL":                   {calendarText("VEVENT\nDTSTART:20200106T100000Z\nRRULE:FREQ=WEEKLY;UNTIL=20200113T100000Z"), "2020-01-13 10:00", "2020-01-14 00:00", true},
		"weekly, after UNTIL":                {calendarText("VEVENT\nDTSTART:20200106T100000Z\nRRULE:FREQ=WEEKLY;UNTIL=20200113T100000Z"), "2020-01-14 00:00", "", false},
		"three times":                        {calendarText("VEVENT\nDTSTART:20200106T100000Z\nRRULE:FREQ=DAILY;COUNT=3"), "2020-01-08 00:00", "2020-01-09 00:00", true},
		"not a fourth time":                  {calendarText("VEVENT\nDTSTART:20200106T100000Z\nRRULE:FREQ=DAILY;COUNT=3"), "2020-01-09 00:00", "", false},
		"moved instance, original time":      {calendarText("VEVENT\nDTSTART:20260105T100000Z\nRRULE:FREQ=WEEKLY", "VEVENT\nRECURRENCE-ID:20260112T100000Z\nDTSTART:20260114T100000Z"), "2026-01-12 00:00", "2026-01-13 00:00", false},
		"moved instance, new time":           {calendarText("VEVENT\nDTSTART:20260105T100000Z\nRRULE:FREQ=WEEKLY", "VEVENT\nRECURRENCE-ID:20260112T100000Z\nDTSTART:20260114T100000Z"), "2026-01-14 00:00", "2026-01-15 00:00", true},
		"after a THISANDFUTURE override":     {calendarText("VEVENT\nDTSTART:20260105T100000Z\nRRULE:FREQ=WEEKLY", "VEVENT\nRECURRENCE-ID;RANGE=THISANDFUTURE:20260112T100000Z\nDTSTART:20260114T100000Z"), "2026-01-21 00:00", "2026-01-22 00:00", true},
		"before a THISANDFUTURE override":    {calendarText("VEVENT\nDTSTART:20260105T100000Z\nRRULE:FREQ=WEEKLY", "VEVENT\nRECURRENCE-ID;RANGE=THISANDFUTURE:20260112T100000Z\nDTSTART:20260114T100000Z"), "2026-01-07 00:00", "2026-01-08 00:00", false},
		"first instance excluded":            {calendarText("VEVENT\nDTSTART:20260105T100000Z\nRRULE:FREQ=WEEKLY\nEXDATE:20260105T100000Z"), "2026-01-05 00:00", "2026-01-06 00:00", false},
		"instance spanning several days":     {calendarText("VEVENT\nDTSTART:20200106T100000Z\nDURATION:P3D\nRRULE:FREQ=WEEKLY"), "2026-07-08 00:00", "2026-07-08 01:00", true},
		"invalid rule":                       {calendarText("VEVENT\nDTSTART:20200106T100000Z\nRRULE:FREQ=LATER"), "2026-07-08 00:00", "2026-07-08 01:00", true},
		"rule over budget":                   {calendarText("VEVENT\nDTSTART:20200106T100000Z\nRRULE:FREQ=SECONDLY;COUNT=2000000000;BYMONTH=2"), "2026-07-08 00:00", "2026-07-08 01:00", true},
		"a task that is due":                 {calendarText("VTODO\nDUE:20260110T100000Z"), "2026-01-10 09:00", "2026-01-10 10:00", true},
		"a task that was due":                {calendarText("VTODO\nDUE:20260110T100000Z"), "2026-01-10 10:00", "", false},
		"task without times":                 {calendarText("VTODO\nSUMMARY:x"), "2026-01-10 10:00", "", true},
		"a task that was done":               {calendarText("VTODO\nCOMPLETED:20260110T100000Z"), "2026-01-11 00:00", "", false},
		"journal entry":                      {calendarText("VJOURNAL\nDTSTART;VALUE=DATE:20260110"), "2026-01-10 12:00", "2026-01-10 13:00", true},
		"journal entry without times":        {calendarText("VJOURNAL\nSUMMARY:x"), "2026-01-10 12:00", "", false},
		"a busy hour":                        {calendarText("VFREEBUSY\nFREEBUSY:20260110T100000Z/PT1H,20260112T100000Z/20260112T110000Z"), "2026-01-12 10:30", "2026-01-12 12:00", true},
		"between busy hours":                 {calendarText("VFREEBUSY\nFREEBUSY:20260110T100000Z/PT1H,20260112T100000Z/20260112T110000Z"), "2026-01-11 10:30", "2026-01-11 12:00", false},
	} {
		t.Run(name, func(t *testing.T) {
			entry, _, err := ParseCalendar([]byte(tt.object))
			if err != nil {
				t.Fatal(err)
			}
			part := Filter{Name: entry.Kind(), Range: &Range{parseTestTime(t, tt.start), parseTestTime(t, tt.end)}}
			if got := NewQuery(Filter{Name: "VCALENDAR", Children: []Filter{part}}, &Zone{}).Matches(entry); got != tt.want {
				t.Errorf("between %q and %q: %v, want %v\n%s", tt.start, tt.end, got, tt.want, tt.object)
			}
		})
	}
}

// Floating times are interpreted in the calendar's time zone.
func TestFloatingTimesUseCalendarZone(t *testing.T) {
	entry, _, err := ParseCalendar([]byte(calendarText("VEVENT\nDTSTART:20260710T100000")))
	if err != nil {
		t.Fatal(err)
	}
	filter := Filter{Name: "VCALENDAR", Children: []Filter{{Name: "VEVENT", Range: &Range{parseTestTime(t, "2026-07-10 08:00"), parseTestTime(t, "2026-07-10 08:01")}}}}
	if !NewQuery(filter, ParseZone([]byte(calendarText()))).Matches(entry) {
		t.Error("floating 10:00 in Berlin summer time does not match 8:00 UTC")
	}
	if NewQuery(filter, &Zone{}).Matches(entry) {
		t.Error("floating 10:00 in UTC matches 8:00 UTC")
	}
}

// A zone keeps its last offset after the final onset of its rules, and uses TZOFFSETFROM before the first onset.
func TestZoneOffsetOutsideItsRules(t *testing.T) {
	ends := strings.Replace(berlin, "BYMONTH=3;BYDAY=-1SU", "BYMONTH=3;BYDAY=-1SU;UNTIL=20260329T010000Z", 1)
	ends = strings.Replace(ends, "BYMONTH=10;BYDAY=-1SU", "BYMONTH=10;BYDAY=-1SU;UNTIL=20251026T010000Z", 1)
	z := ParseZone([]byte("BEGIN:VCALENDAR\n" + ends + "END:VCALENDAR"))
	for local, want := range map[string]string{
		"2026-01-10 10:00": "2026-01-10 09:00", "2026-03-29 03:00": "2026-03-29 01:00", "2030-01-10 10:00": "2030-01-10 08:00", "1950-01-10 10:00": "1950-01-10 09:00",
	} {
		budget := workBudget(maxObjectSteps)
		if got := z.utc(parseTestTime(t, local), &budget); !got.Equal(parseTestTime(t, want)) {
			t.Errorf("%s is %v, want %s", local, got, want)
		}
	}
}

// Objects crafted to be expensive must stay within the work budget.
func TestExpensiveObjectsStayWithinBudget(t *testing.T) {
	lines := func(n int, line string) string { return strings.Repeat(line+"\n", n) }
	filter := Filter{Name: "VCALENDAR", Children: []Filter{{Name: "VEVENT", Range: &Range{parseTestTime(t, "2026-07-10 08:00"), parseTestTime(t, "2026-07-10 08:01")}}}}
	for name, text := range map[string]string{
		"many exceptions in a zone of many onsets": strings.Replace(calendarText("VEVENT\nDTSTART;TZID=Anywhere:20200106T100000\n"+lines(20_000, "EXDATE;TZID=Anywhere:20200106T100000")+"RRULE:FREQ=WEEKLY"),
			"BEGIN:DAYLIGHT\n", "BEGIN:DAYLIGHT\n"+lines(20_000, "RDATE:20200106T100000"), 1),
		"many zones":       calendarText("VEVENT\nDTSTART:20200106T100000\n" + lines(40_000, "RDATE;TZID=Nowhere:20200106T100000")),
		"folds everywhere": calendarText("VEVENT\nDTSTART:20200106T100000\nSUMMARY:" + strings.Repeat("a\r\n ", 1_000_000)),
		"huge parameter":   calendarText("VEVENT\nDTSTART:20200106T100000\nSUMMARY;X=" + strings.Repeat("a", 4_000_000) + ":x"),
	} {
		t.Run(name, func(t *testing.T) {
			entry, _, err := ParseCalendar([]byte(text))
			if err != nil {
				t.Fatal(err)
			}

			q := NewQuery(filter, &Zone{})
			q.Matches(entry)
			if spent := maxQuerySteps - q.budget; spent > maxObjectSteps+1 {
				t.Errorf("%d steps, more than %d", spent, maxObjectSteps)
			}
		})
	}
}

// Every comparison is charged to the work budget, including those of parameters and of many short values.
func TestFilterComparisonsSpendBudget(t *testing.T) {
	a := TextMatch{Value: "a", Collation: "i;octet"}
	for name, tt := range map[string]struct {
		lines  string
		filter PropFilter
	}{
		"parameters": {"\nSUMMARY;X=" + strings.Repeat("b", 64_000) + ":b", PropFilter{Params: slices.Repeat([]ParamFilter{{Name: "X", Text: &a}}, 100)}},
		"texts":      {strings.Repeat("\nSUMMARY:b", 1000), PropFilter{Texts: slices.Repeat([]TextMatch{a}, 100)}},
	} {
		entry, _, err := ParseCalendar([]byte(calendarText("VEVENT" + tt.lines)))
		if err != nil {
			t.Fatal(err)
		}

		tt.filter.Name, tt.filter.Any = "SUMMARY", true
		q := NewQuery(Filter{Name: "VCALENDAR", Children: []Filter{{Name: "VEVENT", Props: []PropFilter{tt.filter}}}}, &Zone{})
		if is, spent := q.Matches(entry), maxQuerySteps-q.budget; is || spent < 100_000 {
			t.Errorf("%s: Matches = %v after %d steps, want false after 100000 at least", name, is, spent)
		}
	}
}

func TestParseCalendarValidatesObject(t *testing.T) {
	for name, tt := range map[string]struct {
		text, want string // want is a substring of the error; empty means success
	}{
		"an event":                     {calendarText("VEVENT\nDTSTART:20200106T100000"), ""},
		"an event and an instance":     {calendarText("VEVENT", "VEVENT\nRECURRENCE-ID:20200106T100000"), ""},
		"an event and a task":          {calendarText("VEVENT", "VTODO"), "same type"},
		"two UIDs":                     {strings.Replace(calendarText("VEVENT\nX:1", "VEVENT"), "UID:u\nX", "UID:v\nX", 1), "same UID"},
		"no event":                     {calendarText(), "empty"},
		"scheduling message":           {strings.Replace(calendarText("VEVENT"), "VERSION", "METHOD:REQUEST\nVERSION", 1), "METHOD"},
		"no UID":                       {strings.Replace(calendarText("VEVENT"), "UID:u", "X:u", 1), "no UID"},
		"an unknown component":         {calendarText("X-MORE"), "X-MORE"},
		"a card":                       {"BEGIN:VCARD\nEND:VCARD", "expected VCALENDAR"},
		"two calendars":                {calendarText("VEVENT") + calendarText("VEVENT"), "outside"},
		"truncated":                    {"BEGIN:VCALENDAR\nVERSION:2.0", "unexpected end"},
		"a line without a colon":       {strings.Replace(calendarText("VEVENT\nX;Y=Z"), "\r", "", 1), "missing colon"},
		"mismatched END":               {"BEGIN:VCALENDAR\nEND:VEVENT", "does not match BEGIN"},
		"deep components":              {strings.Repeat("BEGIN:A\n", 100), "deeper"},
		"invalid UTF-8":                {calendarText("VEVENT\nSUMMARY:\xff"), "UTF-8"},
		"fold inside a UTF-8 sequence": {calendarText("VEVENT\nSUMMARY:\xc3\r\n \xa4"), ""},
		"unclosed quote":               {calendarText(`VEVENT` + "\n" + `X;Y="a:b`), "unterminated"},
	} {
		t.Run(name, func(t *testing.T) {
			_, _, err := ParseCalendar([]byte(tt.text))
			if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
				t.Errorf("%q: %v, want %q", tt.text, err, tt.want)
			}
		})
	}
}

// Expansion yields one component per instance, in UTC, and keeps the properties that are not times.
func TestExpandYieldsInstancesInUTC(t *testing.T) {
	long := strings.Repeat("ä", 60)
	for name, tt := range map[string]struct{ object, want string }{
		"weekly, one moved, one excluded": {
			calendarText("VEVENT\nDTSTART;TZID=Anywhere:20260316T100000\nDURATION:PT1H\nRRULE:FREQ=WEEKLY\nEXDATE;TZID=Anywhere:20260323T100000\nSUMMARY:"+long+"\nBEGIN:VALARM\nTRIGGER:-PT5M\nEND:VALARM",
				"VEVENT\nRECURRENCE-ID;TZID=Anywhere:20260406T100000\nDTSTART;TZID=Anywhere:20260407T120000\nSUMMARY:moved"),
			"DTSTART:20260316T090000Z DTEND:20260316T100000Z RECURRENCE-ID:20260316T090000Z DTSTART:20260330T080000Z DTEND:20260330T090000Z RECURRENCE-ID:20260330T080000Z " +
				"DTSTART:20260407T100000Z RECURRENCE-ID:20260406T080000Z",
		},
		"days":              {calendarText("VEVENT\nDTSTART;VALUE=DATE:20260401\nDTEND;VALUE=DATE:20260403\nRDATE;VALUE=DATE:20260405"), "DTSTART;VALUE=DATE:20260401 DTEND;VALUE=DATE:20260403 RECURRENCE-ID;VALUE=DATE:20260401 DTSTART;VALUE=DATE:20260405 DTEND;VALUE=DATE:20260407 RECURRENCE-ID;VALUE=DATE:20260405"},
		"once":              {calendarText("VEVENT\nDTSTART:20260401T100000Z"), "DTSTART:20260401T100000Z"},
		"outside the range": {calendarText("VEVENT\nDTSTART:20270401T100000Z"), ""},
		"too many":          {calendarText("VEVENT\nDTSTART:20260401T100000Z\nRRULE:FREQ=SECONDLY"), "unchanged"},
	} {
		t.Run(name, func(t *testing.T) {
			text := string(NewExpander(Range{parseTestTime(t, "2026-03-01 00:00"), parseTestTime(t, "2026-04-10 00:00")}, &Zone{}).Expand([]byte(tt.object)))
			if tt.want == "unchanged" {
				if text != tt.object {
					t.Errorf("object was changed to %.2000s", text)
				}
				return
			}

			var times []string
			for line := range strings.Lines(text) {
				if len(line) > 77 {
					t.Errorf("unfolded line of %d bytes", len(line))
				}
				if line = strings.TrimSpace(line); strings.HasPrefix(line, "DT") || strings.HasPrefix(line, "REC") || strings.HasPrefix(line, "RRULE") {
					times = append(times, line)
				}
			}

			if got := strings.Join(times, " "); got != tt.want {
				t.Errorf("%s\nwant %s", got, tt.want)
			}
			if strings.Contains(tt.object, "VALARM") && (strings.Count(text, "BEGIN:VALARM") != 2 || strings.Count(string(unfold([]byte(text))), long) != 2) {
				t.Errorf("expansion dropped other properties: %s", text)
			}
		})
	}
}
