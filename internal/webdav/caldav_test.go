package webdav

import (
	"strings"
	"testing"
)

func event(uid string, lines ...string) string { return component("VEVENT", uid, lines...) }

func component(name, uid string, lines ...string) string {
	return "BEGIN:VCALENDAR\r\nVERSION:2.0\r\nPRODID:test\r\nBEGIN:" + name + "\r\nUID:" + uid + "\r\nDTSTAMP:20260101T000000Z\r\n" +
		strings.Join(append(lines, ""), "\r\n") + "END:" + name + "\r\nEND:VCALENDAR\r\n"
}

const tasksBody = `<L:mkcalendar ` + xmlnsAttrs + `><D:set><D:prop><D:displayname>Tasks</D:displayname><L:supported-calendar-component-set><L:comp name="VTODO"/>` +
	`</L:supported-calendar-component-set></D:prop></D:set></L:mkcalendar>`

func calendarQuery(filter string) string {
	return `<L:calendar-query ` + xmlnsAttrs + `><D:prop><D:getetag/></D:prop><L:filter>` + filter + `</L:filter></L:calendar-query>`
}

// Each case starts with a calendar c that contains the event a.ics with UID a, and a calendar t that accepts only
// tasks.
func TestCalendarEnforcesPreconditions(t *testing.T) {
	for name, tt := range map[string]struct {
		want      int
		condition string // CalDAV precondition expected in the response
		request   string
	}{
		"PUT an event":                      {201, "", "PUT /dav/c/n.ics\n\n" + event("n")},
		"PUT a task":                        {201, "", "PUT /dav/c/n.ics\n\n" + component("VTODO", "n")},
		"PUT a task in a task calendar":     {201, "", "PUT /dav/t/n.ics\n\n" + component("VTODO", "n")},
		"PUT an event in a task calendar":   {403, "supported-calendar-component", "PUT /dav/t/n.ics\n\n" + event("n")},
		"MOVE an event in a task calendar":  {403, "supported-calendar-component", "MOVE /dav/c/a.ics\nDestination: /dav/t/a.ics"},
		"PUT a card":                        {403, "valid-calendar-data", "PUT /dav/c/n.ics\n\n" + vcard("n")},
		"PUT a duplicate UID":               {409, "no-uid-conflict", "PUT /dav/c/n.ics\n\n" + event("a")},
		"PUT version 1":                     {403, "supported-calendar-data", "PUT /dav/c/n.ics\n\n" + strings.Replace(event("n"), "2.0", "1.0", 1)},
		"MKCALENDAR":                        {201, "", "MKCALENDAR /dav/n"},
		"MKCALENDAR over a calendar":        {405, "", "MKCALENDAR /dav/c"},
		"MKCALENDAR inside a calendar":      {403, "calendar-collection-location-ok", "MKCALENDAR /dav/c/n"},
		"MKCALENDAR without a parent":       {409, "", "MKCALENDAR /dav/x/n"},
		"MKCALENDAR with another body":      {400, "", "MKCALENDAR /dav/n\n\n" + addressbookBody},
		"PROPFIND supported components":     {207, `:caldav"><L:comp xmlns:L="urn:ietf:params:xml:ns:caldav" name="VTODO"/></x:`, "PROPFIND /dav/t\nDepth: 0\n\n" + propfind("L:supported-calendar-component-set")},
		"PROPPATCH supported components":    {207, "cannot-modify-protected-property", "PROPPATCH /dav/c\n\n<D:propertyupdate " + xmlnsAttrs + "><D:set><D:prop><L:supported-calendar-component-set/></D:prop></D:set></D:propertyupdate>"},
		"REPORT for cards":                  {403, "supported-report", "REPORT /dav/c\n\n" + query("")},
		"REPORT of two components":          {403, "supported-filter", "REPORT /dav/c\n\n" + calendarQuery(`<L:comp-filter name="VCALENDAR"/><L:comp-filter name="VCALENDAR"/>`)},
		"REPORT with a VALARM time range":   {403, "supported-filter", "REPORT /dav/c\n\n" + calendarQuery(`<L:comp-filter name="VCALENDAR"><L:comp-filter name="VALARM"><L:time-range start="20260101T000000Z"/></L:comp-filter></L:comp-filter>`)},
		"REPORT with an invalid time range": {403, "valid-filter", "REPORT /dav/c\n\n" + calendarQuery(`<L:comp-filter name="VCALENDAR"><L:comp-filter name="VEVENT"><L:time-range start="today"/></L:comp-filter></L:comp-filter>`)},
	} {
		t.Run(name, func(t *testing.T) {
			s := newShare(t, Config{})
			s.want(201, "MKCALENDAR /dav/c")
			s.want(201, "MKCALENDAR /dav/t\n\n"+tasksBody)
			s.want(201, "PUT /dav/c/a.ics\n\n"+event("a"))
			if out := s.want(tt.want, tt.request).Body.String(); !strings.Contains(out, tt.condition) {
				t.Errorf("response lacks %s: %s", tt.condition, out)
			}
		})
	}
}

func TestCalendarQueryAppliesFilter(t *testing.T) {
	s := newShare(t, Config{})
	s.want(201, "MKCALENDAR /dav/c\n\n"+`<L:mkcalendar `+xmlnsAttrs+`><D:set><D:prop><L:calendar-timezone>BEGIN:VCALENDAR&#13;
BEGIN:VTIMEZONE&#13;
TZID:x&#13;
BEGIN:STANDARD&#13;
DTSTART:19700101T000000&#13;
TZOFFSETFROM:+0500&#13;
TZOFFSETTO:+0500&#13;
END:STANDARD&#13;
END:VTIMEZONE&#13;
END:VCALENDAR&#13;
</L:calendar-timezone></D:prop></D:set></L:mkcalendar>`)
	s.want(201, "PUT /dav/c/daily\n\n"+event("1", "DTSTART:20260105T100000Z", "RRULE:FREQ=DAILY", "SUMMARY:Stand-up", "ATTENDEE;PARTSTAT=DECLINED:mailto:ann@example.com"))
	s.want(201, "PUT /dav/c/floating\n\n"+event("2", "DTSTART:20260201T050000", "SUMMARY:Breakfast"))
	s.want(201, "PUT /dav/c/task\n\n"+component("VTODO", "3", "SUMMARY:Up and away"))

	in := func(name, filter string) string {
		return `<L:comp-filter name="VCALENDAR"><L:comp-filter name="` + name + `">` + filter + `</L:comp-filter></L:comp-filter>`
	}

	for name, tt := range map[string]struct{ filter, want string }{
		"all":              {`<L:comp-filter name="VCALENDAR"/>`, "daily floating task"},
		"events":           {in("VEVENT", ""), "daily floating"},
		"no events":        {in("VEVENT", "<L:is-not-defined/>"), "task"},
		"one minute":       {in("VEVENT", `<L:time-range start="20260201T000000Z" end="20260201T000100Z"/>`), "floating"},
		"a later day":      {in("VEVENT", `<L:time-range start="20270201T000000Z" end="20270202T000000Z"/>`), "daily"},
		"a word":           {in("VEVENT", `<L:prop-filter name="SUMMARY"><L:text-match>UP</L:text-match></L:prop-filter>`), "daily"},
		"a parameter":      {in("VEVENT", `<L:prop-filter name="ATTENDEE"><L:param-filter name="PARTSTAT"><L:text-match collation="i;octet">DECLINED</L:text-match></L:param-filter></L:prop-filter>`), "daily"},
		"negated text":     {in("VEVENT", `<L:prop-filter name="SUMMARY"><L:text-match negate-condition="yes">up</L:text-match></L:prop-filter>`), "floating"},
		"a day and a word": {in("VEVENT", `<L:time-range start="20260301T000000Z"/><L:prop-filter name="SUMMARY"><L:text-match>breakfast</L:text-match></L:prop-filter>`), ""},
		"DTSTAMP range":    {in("VTODO", `<L:prop-filter name="DTSTAMP"><L:time-range end="20260102T000000Z"/></L:prop-filter>`), "task"},
	} {
		t.Run(name, func(t *testing.T) {
			if got := strings.Join(s.hrefs("REPORT /dav/c\nDepth: 1\n\n"+calendarQuery(tt.filter)), " "); got != tt.want {
				t.Errorf("%s: %q, want %q", tt.filter, got, tt.want)
			}
		})
	}

	expand := strings.Replace(calendarQuery(in("VEVENT", `<L:time-range start="20260301T000000Z" end="20260304T000000Z"/>`)), "<D:getetag/>",
		`<L:calendar-data><L:expand start="20260301T000000Z" end="20260304T000000Z"/></L:calendar-data>`, 1)
	if body := s.want(207, "REPORT /dav/c\n\n"+expand).Body.String(); strings.Count(body, "BEGIN:VEVENT") != 3 || strings.Contains(body, "RRULE") {
		t.Errorf("want three instances and no RRULE: %s", body)
	}
	s.want(403, "REPORT /dav/c\n\n"+strings.Replace(expand, `<L:expand start="20260301T000000Z"`, "<L:expand", 1))
	s.want(201, "PUT /dav/c/maybe\n\n"+event("4", "DTSTART:20260301T100000Z", "DURATION:PT2H", "STATUS:TENTATIVE"))
	s.want(201, "PUT /dav/c/long\n\n"+event("5", "DTSTART:20260225T100000Z", "DTEND:20260301T110000Z"))
	s.want(201, "PUT /dav/c/meets\n\n"+event("6", "DTSTART:20260301T110000Z", "DTEND:20260301T120000Z"))
	s.want(201, "PUT /dav/c/free\n\n"+event("7", "DTSTART:20260301T000000Z", "DTEND:20260302T000000Z", "TRANSP:TRANSPARENT"))

	busy := s.want(200, "REPORT /dav/c\nDepth: 1\n\n<L:free-busy-query "+xmlnsAttrs+`><L:time-range start="20260301T000000Z" end="20260302T000000Z"/></L:free-busy-query>`).Body.String()
	if want := "FREEBUSY;FBTYPE=BUSY:20260301T000000Z/20260301T120000Z\r\nFREEBUSY;FBTYPE=BUSY-TENTATIVE:20260301T100000Z/20260301T120000Z\r\nEND"; !strings.Contains(busy, want) {
		t.Errorf("busy: %s\nwant %s", busy, want)
	}
	s.want(400, "REPORT /dav/c\n\n<L:free-busy-query "+xmlnsAttrs+"/>")
	if changes, _, _ := s.sync("/dav/c", "", 0); len(changes) != 7 {
		t.Errorf("sync: %q", changes)
	}

	body := s.want(207, "PROPFIND /dav/\nDepth: 1\n\n"+propfind("D:resourcetype", "L:supported-calendar-component-set", "D:supported-report-set")).Body.String()
	for _, part := range []string{"<x:calendar ", `name="VEVENT"`, "<x:calendar-query ", "<D:sync-collection/>"} {
		if !strings.Contains(body, part) {
			t.Errorf("the calendar lacks %s: %s", part, body)
		}
	}
}
