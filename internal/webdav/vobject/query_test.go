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
func object(components ...string) string {
	text := "BEGIN:VCALENDAR\nVERSION:2.0\n" + berlin
	for _, c := range components {
		name, lines, _ := strings.Cut(c, "\n")
		text += "BEGIN:" + name + "\nUID:u\n" + lines + "\nEND:" + name + "\n"
	}
	return text + "END:VCALENDAR\n"
}

func moment(t *testing.T, text string) time.Time {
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
func TestTimeRanges(t *testing.T) {
	for name, tt := range map[string]struct {
		object     string
		start, end string // in UTC
		want       bool
	}{
		"before an event":                    {object("VEVENT\nDTSTART:20260110T100000Z\nDTEND:20260110T110000Z"), "2026-01-10 09:00", "2026-01-10 10:00", false},
		"into an event":                      {object("VEVENT\nDTSTART:20260110T100000Z\nDTEND:20260110T110000Z"), "2026-01-10 09:00", "2026-01-10 10:01", true},
		"from the end of an event":           {object("VEVENT\nDTSTART:20260110T100000Z\nDTEND:20260110T110000Z"), "2026-01-10 11:00", "2026-01-10 12:00", false},
		"from the last minute of a duration": {object("VEVENT\nDTSTART:20260110T100000Z\nDURATION:PT1H30M"), "2026-01-10 11:29", "", true},
		"from the end of a duration":         {object("VEVENT\nDTSTART:20260110T100000Z\nDURATION:PT1H30M"), "2026-01-10 11:30", "", false},
		"zero-length event at range start":   {object("VEVENT\nDTSTART:20260110T100000Z"), "2026-01-10 10:00", "2026-01-10 10:01", true},
		"zero-length event at range end":     {object("VEVENT\nDTSTART:20260110T100000Z"), "", "2026-01-10 10:00", false},
		"late on a day":                      {object("VEVENT\nDTSTART;VALUE=DATE:20260110"), "2026-01-10 23:00", "2026-01-11 10:00", true},
		"after a day":                        {object("VEVENT\nDTSTART;VALUE=DATE:20260110"), "2026-01-11 00:00", "", false},
		"winter time":                        {object("VEVENT\nDTSTART;TZID=Anywhere:20260110T100000"), "2026-01-10 09:00", "2026-01-10 09:01", true},
		"summer time":                        {object("VEVENT\nDTSTART;TZID=Anywhere:20260710T100000"), "2026-07-10 08:00", "2026-07-10 08:01", true},
		"weekly, years later":                {object("VEVENT\nDTSTART;TZID=Anywhere:20200106T100000\nRRULE:FREQ=WEEKLY"), "2026-07-06 08:00", "2026-07-06 08:01", true},
		"weekly, another day":                {object("VEVENT\nDTSTART;TZID=Anywhere:20200106T100000\nRRULE:FREQ=WEEKLY"), "2026-07-07 00:00", "2026-07-12 00:00", false},
		"weekly with EXDATE":                 {object("VEVENT\nDTSTART;TZID=Anywhere:20200106T100000\nRRULE:FREQ=WEEKLY\nEXDATE;TZID=Anywhere:20260706T100000"), "2026-07-06 00:00", "2026-07-07 00:00", false},
		"weekly with RDATE":                  {object("VEVENT\nDTSTART;TZID=Anywhere:20200106T100000\nRRULE:FREQ=WEEKLY\nRDATE;TZID=Anywhere:20260708T100000"), "2026-07-08 08:00", "2026-07-08 08:01", true},
		"weekly, at UNTIL":                   {object("VEVENT\nDTSTART:20200106T100000Z\nRRULE:FREQ=WEEKLY;UNTIL=20200113T100000Z"), "2020-01-13 10:00", "2020-01-14 00:00", true},
		"weekly, after UNTIL":                {object("VEVENT\nDTSTART:20200106T100000Z\nRRULE:FREQ=WEEKLY;UNTIL=20200113T100000Z"), "2020-01-14 00:00", "", false},
		"three times":                        {object("VEVENT\nDTSTART:20200106T100000Z\nRRULE:FREQ=DAILY;COUNT=3"), "2020-01-08 00:00", "2020-01-09 00:00", true},
		"not a fourth time":                  {object("VEVENT\nDTSTART:20200106T100000Z\nRRULE:FREQ=DAILY;COUNT=3"), "2020-01-09 00:00", "", false},
		"moved instance, original time":      {object("VEVENT\nDTSTART:20260105T100000Z\nRRULE:FREQ=WEEKLY", "VEVENT\nRECURRENCE-ID:20260112T100000Z\nDTSTART:20260114T100000Z"), "2026-01-12 00:00", "2026-01-13 00:00", false},
		"moved instance, new time":           {object("VEVENT\nDTSTART:20260105T100000Z\nRRULE:FREQ=WEEKLY", "VEVENT\nRECURRENCE-ID:20260112T100000Z\nDTSTART:20260114T100000Z"), "2026-01-14 00:00", "2026-01-15 00:00", true},
		"after a THISANDFUTURE override":     {object("VEVENT\nDTSTART:20260105T100000Z\nRRULE:FREQ=WEEKLY", "VEVENT\nRECURRENCE-ID;RANGE=THISANDFUTURE:20260112T100000Z\nDTSTART:20260114T100000Z"), "2026-01-21 00:00", "2026-01-22 00:00", true},
		"before a THISANDFUTURE override":    {object("VEVENT\nDTSTART:20260105T100000Z\nRRULE:FREQ=WEEKLY", "VEVENT\nRECURRENCE-ID;RANGE=THISANDFUTURE:20260112T100000Z\nDTSTART:20260114T100000Z"), "2026-01-07 00:00", "2026-01-08 00:00", false},
		"first instance excluded":            {object("VEVENT\nDTSTART:20260105T100000Z\nRRULE:FREQ=WEEKLY\nEXDATE:20260105T100000Z"), "2026-01-05 00:00", "2026-01-06 00:00", false},
		"instance spanning several days":     {object("VEVENT\nDTSTART:20200106T100000Z\nDURATION:P3D\nRRULE:FREQ=WEEKLY"), "2026-07-08 00:00", "2026-07-08 01:00", true},
		"invalid rule":                       {object("VEVENT\nDTSTART:20200106T100000Z\nRRULE:FREQ=LATER"), "2026-07-08 00:00", "2026-07-08 01:00", true},
		"rule over budget":                   {object("VEVENT\nDTSTART:20200106T100000Z\nRRULE:FREQ=SECONDLY;COUNT=2000000000;BYMONTH=2"), "2026-07-08 00:00", "2026-07-08 01:00", true},
		"a task that is due":                 {object("VTODO\nDUE:20260110T100000Z"), "2026-01-10 09:00", "2026-01-10 10:00", true},
		"a task that was due":                {object("VTODO\nDUE:20260110T100000Z"), "2026-01-10 10:00", "", false},
		"task without times":                 {object("VTODO\nSUMMARY:x"), "2026-01-10 10:00", "", true},
		"a task that was done":               {object("VTODO\nCOMPLETED:20260110T100000Z"), "2026-01-11 00:00", "", false},
		"journal entry":                      {object("VJOURNAL\nDTSTART;VALUE=DATE:20260110"), "2026-01-10 12:00", "2026-01-10 13:00", true},
		"journal entry without times":        {object("VJOURNAL\nSUMMARY:x"), "2026-01-10 12:00", "", false},
		"a busy hour":                        {object("VFREEBUSY\nFREEBUSY:20260110T100000Z/PT1H,20260112T100000Z/20260112T110000Z"), "2026-01-12 10:30", "2026-01-12 12:00", true},
		"between busy hours":                 {object("VFREEBUSY\nFREEBUSY:20260110T100000Z/PT1H,20260112T100000Z/20260112T110000Z"), "2026-01-11 10:30", "2026-01-11 12:00", false},
	} {
		t.Run(name, func(t *testing.T) {
			entry, _, err := Calendar([]byte(tt.object))
			if err != nil {
				t.Fatal(err)
			}
			part := Filter{Name: entry.Kind(), Range: &Range{moment(t, tt.start), moment(t, tt.end)}}
			if got := NewQuery(Filter{Name: "VCALENDAR", Parts: []Filter{part}}, &Zone{}).Matches(entry); got != tt.want {
				t.Errorf("between %q and %q: %v, want %v\n%s", tt.start, tt.end, got, tt.want, tt.object)
			}
		})
	}
}

// Floating times are interpreted in the calendar's time zone.
func TestFloatingTimes(t *testing.T) {
	entry, _, err := Calendar([]byte(object("VEVENT\nDTSTART:20260710T100000")))
	if err != nil {
		t.Fatal(err)
	}
	filter := Filter{Name: "VCALENDAR", Parts: []Filter{{Name: "VEVENT", Range: &Range{moment(t, "2026-07-10 08:00"), moment(t, "2026-07-10 08:01")}}}}
	if !NewQuery(filter, ReadZone([]byte(object()))).Matches(entry) {
		t.Error("floating 10:00 in Berlin summer time does not match 8:00 UTC")
	}
	if NewQuery(filter, &Zone{}).Matches(entry) {
		t.Error("floating 10:00 in UTC matches 8:00 UTC")
	}
}

// A zone keeps its last offset after the final onset of its rules, and uses TZOFFSETFROM before the first onset.
func TestZoneEnds(t *testing.T) {
	ends := strings.Replace(berlin, "BYMONTH=3;BYDAY=-1SU", "BYMONTH=3;BYDAY=-1SU;UNTIL=20260329T010000Z", 1)
	ends = strings.Replace(ends, "BYMONTH=10;BYDAY=-1SU", "BYMONTH=10;BYDAY=-1SU;UNTIL=20251026T010000Z", 1)
	z := ReadZone([]byte("BEGIN:VCALENDAR\n" + ends + "END:VCALENDAR"))
	for local, want := range map[string]string{
		"2026-01-10 10:00": "2026-01-10 09:00", "2026-03-29 03:00": "2026-03-29 01:00", "2030-01-10 10:00": "2030-01-10 08:00", "1950-01-10 10:00": "1950-01-10 09:00",
	} {
		left := steps(mostStepsEntry)
		if got := z.utc(moment(t, local), &left); !got.Equal(moment(t, want)) {
			t.Errorf("%s is %v, want %s", local, got, want)
		}
	}
}

// Objects crafted to be expensive must stay within the work budget.
func TestHostileEntries(t *testing.T) {
	lines := func(n int, line string) string { return strings.Repeat(line+"\n", n) }
	filter := Filter{Name: "VCALENDAR", Parts: []Filter{{Name: "VEVENT", Range: &Range{moment(t, "2026-07-10 08:00"), moment(t, "2026-07-10 08:01")}}}}
	for name, text := range map[string]string{
		"many exceptions in a zone of many onsets": strings.Replace(object("VEVENT\nDTSTART;TZID=Anywhere:20200106T100000\n"+lines(20_000, "EXDATE;TZID=Anywhere:20200106T100000")+"RRULE:FREQ=WEEKLY"),
			"BEGIN:DAYLIGHT\n", "BEGIN:DAYLIGHT\n"+lines(20_000, "RDATE:20200106T100000"), 1),
		"many zones":       object("VEVENT\nDTSTART:20200106T100000\n" + lines(40_000, "RDATE;TZID=Nowhere:20200106T100000")),
		"folds everywhere": object("VEVENT\nDTSTART:20200106T100000\nSUMMARY:" + strings.Repeat("a\r\n ", 1_000_000)),
		"huge parameter":   object("VEVENT\nDTSTART:20200106T100000\nSUMMARY;X=" + strings.Repeat("a", 4_000_000) + ":x"),
	} {
		t.Run(name, func(t *testing.T) {
			entry, _, err := Calendar([]byte(text))
			if err != nil {
				t.Fatal(err)
			}
			q := NewQuery(filter, &Zone{})
			q.Matches(entry)
			if spent := mostSteps - q.left; spent > mostStepsEntry+1 {
				t.Errorf("%d steps, more than %d", spent, mostStepsEntry)
			}
		})
	}
}

// Every comparison is charged to the work budget, including those of parameters and of many short values.
func TestFiltersCost(t *testing.T) {
	a := Text{Value: "a", Collation: "i;octet"}
	for name, tt := range map[string]struct {
		lines  string
		filter PropFilter
	}{
		"parameters": {"\nSUMMARY;X=" + strings.Repeat("b", 64_000) + ":b", PropFilter{Params: slices.Repeat([]ParamFilter{{Name: "X", Text: &a}}, 100)}},
		"texts":      {strings.Repeat("\nSUMMARY:b", 1000), PropFilter{Texts: slices.Repeat([]Text{a}, 100)}},
	} {
		entry, _, err := Calendar([]byte(object("VEVENT" + tt.lines)))
		if err != nil {
			t.Fatal(err)
		}
		tt.filter.Name, tt.filter.Any = "SUMMARY", true
		q := NewQuery(Filter{Name: "VCALENDAR", Parts: []Filter{{Name: "VEVENT", Props: []PropFilter{tt.filter}}}}, &Zone{})
		if is, spent := q.Matches(entry), mostSteps-q.left; is || spent < 100_000 {
			t.Errorf("%s: Matches = %v after %d steps, want false after 100000 at least", name, is, spent)
		}
	}
}

func TestEntries(t *testing.T) {
	for name, tt := range map[string]struct {
		text, want string // want is a substring of the error; empty means success
	}{
		"an event":                     {object("VEVENT\nDTSTART:20200106T100000"), ""},
		"an event and an instance":     {object("VEVENT", "VEVENT\nRECURRENCE-ID:20200106T100000"), ""},
		"an event and a task":          {object("VEVENT", "VTODO"), "same type"},
		"two UIDs":                     {strings.Replace(object("VEVENT\nX:1", "VEVENT"), "UID:u\nX", "UID:v\nX", 1), "same UID"},
		"no event":                     {object(), "empty"},
		"scheduling message":           {strings.Replace(object("VEVENT"), "VERSION", "METHOD:REQUEST\nVERSION", 1), "METHOD"},
		"no UID":                       {strings.Replace(object("VEVENT"), "UID:u", "X:u", 1), "no UID"},
		"an unknown component":         {object("X-MORE"), "X-MORE"},
		"a card":                       {"BEGIN:VCARD\nEND:VCARD", "expected VCALENDAR"},
		"two calendars":                {object("VEVENT") + object("VEVENT"), "outside"},
		"truncated":                    {"BEGIN:VCALENDAR\nVERSION:2.0", "unexpected end"},
		"a line without a colon":       {strings.Replace(object("VEVENT\nX;Y=Z"), "\r", "", 1), "missing colon"},
		"mismatched END":               {"BEGIN:VCALENDAR\nEND:VEVENT", "does not match BEGIN"},
		"deep components":              {strings.Repeat("BEGIN:A\n", 100), "deeper"},
		"invalid UTF-8":                {object("VEVENT\nSUMMARY:\xff"), "UTF-8"},
		"fold inside a UTF-8 sequence": {object("VEVENT\nSUMMARY:\xc3\r\n \xa4"), ""},
		"unclosed quote":               {object(`VEVENT` + "\n" + `X;Y="a:b`), "unterminated"},
	} {
		t.Run(name, func(t *testing.T) {
			_, _, err := Calendar([]byte(tt.text))
			if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
				t.Errorf("%q: %v, want %q", tt.text, err, tt.want)
			}
		})
	}
}

// Expansion yields one component per instance, in UTC, and keeps the properties that are not times.
func TestExpand(t *testing.T) {
	long := strings.Repeat("ä", 60)
	for name, tt := range map[string]struct{ object, want string }{
		"weekly, one moved, one excluded": {
			object("VEVENT\nDTSTART;TZID=Anywhere:20260316T100000\nDURATION:PT1H\nRRULE:FREQ=WEEKLY\nEXDATE;TZID=Anywhere:20260323T100000\nSUMMARY:"+long+"\nBEGIN:VALARM\nTRIGGER:-PT5M\nEND:VALARM",
				"VEVENT\nRECURRENCE-ID;TZID=Anywhere:20260406T100000\nDTSTART;TZID=Anywhere:20260407T120000\nSUMMARY:moved"),
			"DTSTART:20260316T090000Z DTEND:20260316T100000Z RECURRENCE-ID:20260316T090000Z DTSTART:20260330T080000Z DTEND:20260330T090000Z RECURRENCE-ID:20260330T080000Z " +
				"DTSTART:20260407T100000Z RECURRENCE-ID:20260406T080000Z",
		},
		"days":              {object("VEVENT\nDTSTART;VALUE=DATE:20260401\nDTEND;VALUE=DATE:20260403\nRDATE;VALUE=DATE:20260405"), "DTSTART;VALUE=DATE:20260401 DTEND;VALUE=DATE:20260403 RECURRENCE-ID;VALUE=DATE:20260401 DTSTART;VALUE=DATE:20260405 DTEND;VALUE=DATE:20260407 RECURRENCE-ID;VALUE=DATE:20260405"},
		"once":              {object("VEVENT\nDTSTART:20260401T100000Z"), "DTSTART:20260401T100000Z"},
		"outside the range": {object("VEVENT\nDTSTART:20270401T100000Z"), ""},
		"too many":          {object("VEVENT\nDTSTART:20260401T100000Z\nRRULE:FREQ=SECONDLY"), "unchanged"},
	} {
		t.Run(name, func(t *testing.T) {
			text := string(NewExpansion(Range{moment(t, "2026-03-01 00:00"), moment(t, "2026-04-10 00:00")}, &Zone{}).Of([]byte(tt.object)))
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
			if strings.Contains(tt.object, "VALARM") && (strings.Count(text, "BEGIN:VALARM") != 2 || strings.Count(string(unfolded([]byte(text))), long) != 2) {
				t.Errorf("expansion dropped other properties: %s", text)
			}
		})
	}
}
