package vobject

import (
	"bytes"
	"testing"
	"time"
)

// Every accepted vCard has a UID, and SelectProps returns only lines of its input.
func FuzzCard(f *testing.F) {
	for _, seed := range []string{
		"BEGIN:VCARD\r\nVERSION:3.0\r\nUID:a\r\nitem1.TEL;TYPE=home,\"a;b\";PREF:+1\r\n 23\r\nNOTE:a\\nb\r\nEND:VCARD\r\n",
		"BEGIN:VCARD\nVERSION:4.0\nUID;X=^n:a\n\tb\nEND:vcard", "BEGIN:VCARD", "A;B=\"", ":", "BEGIN:VCARD\nA;B=C",
	} {
		f.Add([]byte(seed))
	}

	filter := Filter{Name: "VCARD", Any: true, Props: []PropFilter{{Name: "G.TEL", Texts: []TextMatch{{Value: "ß", Collation: "i;unicode-casemap"}}}, {Name: "NOTE", Params: []ParamFilter{{Name: "TYPE", Absent: true}}}}}
	f.Fuzz(func(t *testing.T, data []byte) {
		card, uid, err := ParseCard(data)
		if err != nil {
			return
		}
		if uid == "" || card.Name != "VCARD" {
			t.Fatalf("Card(%q) = %+v, UID %q", data, card, uid)
		}

		NewQuery(filter, &Zone{}).Matches(card)
		part := SelectProps(data, map[string]bool{"UID": true, "TEL": true})
		for line := range bytes.Lines(part) {
			if !bytes.Contains(data, line) {
				t.Fatalf("Select(%q) has the line %q", data, line)
			}
		}
	})
}

// Evaluating a calendar object never exceeds its work budget.
func FuzzCalendar(f *testing.F) {
	for _, seed := range []string{
		calendarText("VEVENT\nDTSTART;TZID=Anywhere:20260105T100000\nDURATION:P1DT2H\nRRULE:FREQ=WEEKLY;BYDAY=MO\nEXDATE:20260105T100000Z"),
		calendarText("VTODO\nDTSTART;VALUE=DATE:20260105\nDUE:20260106\nRDATE;VALUE=PERIOD:20260105T100000Z/PT1H"),
		calendarText("VFREEBUSY\nFREEBUSY:20260105T100000Z/P1W"), calendarText("VJOURNAL"),
		calendarText("VEVENT\nDTSTART:00010101T000000\nRRULE:FREQ=SECONDLY;BYMONTH=2;BYMONTHDAY=30;COUNT=1;BYSETPOS=1"),
	} {
		f.Add([]byte(seed), int64(1767607200), int64(3600))
	}

	f.Fuzz(func(t *testing.T, data []byte, start, length int64) {
		entry, uid, err := ParseCalendar(data)
		if err != nil {
			return
		}
		if uid == "" || entry.Kind() == "" {
			t.Fatalf("Calendar(%q) = %+v, UID %q", data, entry, uid)
		}

		from := time.Unix(start%(1<<40), 0).UTC()
		part := Filter{Name: entry.Kind(), Range: &Range{from, from.Add(time.Duration(length%(1<<30)) * time.Second)}}
		q := NewQuery(Filter{Name: "VCALENDAR", Children: []Filter{part}}, &Zone{})
		q.Matches(entry)
		expanded := NewExpander(*part.Range, &Zone{}).Expand(data)
		if len(expanded) > MaxBytes || bytes.Count(expanded, []byte("\n")) > maxLines {
			return // too large to parse again
		}

		if again, err := parse(expanded); err != nil || again.Name != "VCALENDAR" {
			t.Fatalf("expanded, %q = %q: %v", data, expanded, err)
		}
		if spent := maxQuerySteps - q.budget; spent > maxObjectSteps {
			t.Fatalf("%q takes %d steps", data, spent)
		}
	})
}

// A rule yields strictly increasing occurrences, none before its start, and stops when the work budget runs out.
func FuzzRule(f *testing.F) {
	for _, seed := range []string{
		"FREQ=YEARLY;BYDAY=-1SU;BYMONTH=3", "FREQ=MONTHLY;BYSETPOS=-1;BYDAY=MO,TU", "FREQ=HOURLY;INTERVAL=7;BYHOUR=3", "FREQ=WEEKLY;WKST=SU;UNTIL=20300101",
		"FREQ=SECONDLY;BYMONTH=2;BYMONTHDAY=30", "FREQ=YEARLY;BYWEEKNO=53;INTERVAL=9999999999", "FREQ=DAILY;COUNT=-1", "FREQ=MINUTELY;BYSECOND=59;BYYEARDAY=366",
	} {
		f.Add(seed, int64(0))
	}

	f.Fuzz(func(t *testing.T, text string, at int64) {
		start := time.Unix(at%(1<<36), 0).UTC()
		r, err := parseRule(text, start)
		if err != nil {
			return
		}

		budget, last := workBudget(20_000), time.Time{}
		r.each(start, start.AddDate(50, 0, 0), &budget, func(at time.Time) bool {
			if at.Before(start) || !last.IsZero() && !at.After(last) {
				t.Fatalf("%q from %v: %v follows %v", text, start, at, last)
			}
			last = at
			return true
		})
	})
}
