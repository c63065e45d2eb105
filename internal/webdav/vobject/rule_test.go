package vobject

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/teambition/rrule-go"
	"pgregory.net/rapid"
)

// A rule must yield the same occurrences as rrule-go, for any time window.
func TestRuleMatchesRRuleGo(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		start := time.Date(2023, time.Month(rapid.IntRange(1, 12).Draw(rt, "month")), rapid.IntRange(1, 28).Draw(rt, "day"), rapid.IntRange(0, 23).Draw(rt, "hour"), 30, 0, 0, time.UTC)
		text := drawRule(rt)
		if strings.Contains(text, "WEEKLY") && strings.Contains(text, "BYSETPOS") {
			// In the first week, rrule-go counts BYSETPOS from DTSTART, whereas RFC 5545 counts from the start of the
			// week.
			first := time.Monday
			if strings.Contains(text, "WKST=SU") {
				first = time.Sunday
			}
			start = start.AddDate(0, 0, -int(start.Weekday()-first+7)%7)
		}

		from := start.AddDate(0, 0, rapid.IntRange(-10, 900).Draw(rt, "from"))
		to := from.AddDate(0, 0, rapid.IntRange(0, 400).Draw(rt, "days"))
		option, err := rrule.StrToROption(text)
		if err != nil {
			rt.Fatal(err)
		}

		option.Dtstart = start
		library, err := rrule.NewRRule(*option)
		if err != nil {
			rt.Fatal(err)
		}

		want := library.Between(from, to, true)
		ours, err := parseRule(text, start)
		if err != nil {
			rt.Fatal(err)
		}

		var got []time.Time
		budget := workBudget(100_000_000)
		if !ours.each(from, to, &budget, func(at time.Time) bool {
			if !at.Before(from) {
				got = append(got, at)
			}
			return true
		}) {
			rt.Fatalf("%s takes more than %d steps", text, 100_000_000)
		}
		if !slices.Equal(got, want) {
			rt.Fatalf("%s from %v, between %v and %v: %v, want %v", text, start, from, to, got, want)
		}
	})
}

// drawRule generates a random RRULE. It omits hourly rules, because rrule-go loops forever on one with INTERVAL=2 and
// an unreachable BYHOUR.
func drawRule(rt *rapid.T) string {
	freq := rapid.SampledFrom([]string{"YEARLY", "MONTHLY", "WEEKLY", "DAILY"}).Draw(rt, "freq")
	parts := []string{"FREQ=" + freq}
	add := func(name string, of ...string) {
		if rapid.IntRange(0, 3).Draw(rt, name+"?") == 0 {
			parts = append(parts, name+"="+strings.Join(rapid.SliceOfNDistinct(rapid.SampledFrom(of), 1, min(len(of), 3), rapid.ID).Draw(rt, name), ","))
		}
	}

	add("INTERVAL", "2")
	add("COUNT", "5")
	add("BYMONTH", "1", "2", "6", "12")
	add("BYMONTHDAY", "1", "13", "-1", "-5")
	if freq == "YEARLY" {
		add("BYYEARDAY", "1", "100", "200", "-1")
	}

	if freq == "YEARLY" || freq == "MONTHLY" {
		if rapid.Bool().Draw(rt, "nth") {
			add("BYDAY", "1MO", "-1FR", "2SU")
		} else {
			add("BYDAY", "MO", "FR", "SU")
		}
	} else {
		add("BYDAY", "MO", "FR", "SU")
	}

	add("BYHOUR", "0", "8", "23")
	add("BYMINUTE", "0", "30")
	add("WKST", "SU")
	if len(parts) > 2 {
		add("BYSETPOS", "1", "-1") // a position that never exists makes rrule-go iterate until the year 9999
	}
	return strings.Join(parts, ";")
}

// A rule crafted to be expensive stops when its work budget runs out.
func TestExpensiveRuleStopsAtBudget(t *testing.T) {
	start := time.Date(1, 1, 1, 0, 0, 0, 0, time.UTC)
	end := time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC)
	for _, text := range []string{
		"FREQ=SECONDLY;BYMONTH=2;BYMONTHDAY=30", "FREQ=SECONDLY;COUNT=2000000000;BYSECOND=1", "FREQ=YEARLY;BYMONTH=2;BYMONTHDAY=30",
		"FREQ=YEARLY;BYSETPOS=366;BYHOUR=" + numbers(24) + ";BYMINUTE=" + numbers(60) + ";BYSECOND=" + numbers(60) + ";BYDAY=MO,TU,WE,TH,FR,SA,SU",
		"FREQ=MINUTELY;INTERVAL=2000000000", "FREQ=YEARLY;INTERVAL=2000000000", "FREQ=MINUTELY;BYHOUR=3;BYMONTH=2;BYMONTHDAY=30",
	} {
		r, err := parseRule(text, start)
		if err != nil {
			t.Errorf("%.60s: %v", text, err)
			continue
		}

		budget := workBudget(maxObjectSteps)
		found := 0
		r.each(start, end, &budget, func(time.Time) bool { found++; return true })
		if found > maxObjectSteps {
			t.Errorf("%.60s: %d occurrences with a budget of %d steps", text, found, maxObjectSteps)
		}
	}
}

// Parsing a rule allocates little: duplicate values are dropped, and the times of day are not computed until needed.
func TestParseRuleAllocatesLittle(t *testing.T) {
	again := strings.Repeat("1,", 4999) + "1"
	for what, text := range map[string]string{
		"repeated values":      "FREQ=DAILY;BYHOUR=" + again + ";BYMINUTE=" + again + ";BYSECOND=" + again + ";BYDAY=MO" + strings.Repeat(",MO", 999),
		"each second of a day": "FREQ=DAILY;BYHOUR=" + numbers(24) + ";BYMINUTE=" + numbers(60) + ";BYSECOND=" + numbers(60),
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		r, err := parseRule(text, time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC))
		runtime.ReadMemStats(&after)
		if err != nil {
			t.Fatalf("%s: %v", what, err)
		}
		if bytes := after.TotalAlloc - before.TotalAlloc; bytes > 2<<20 || len(r.Byhour) > 24 || len(r.Byweekday) > 1 {
			t.Errorf("%s: %d bytes for %d hours and %d weekdays", what, bytes, len(r.Byhour), len(r.Byweekday))
		}
	}
}

// The budget of a query bounds its work regardless of how many objects have expensive rules.
func TestQueryBudgetIsSharedByObjects(t *testing.T) {
	event := calendarText("VEVENT\nDTSTART:20260101T010101Z\nRRULE:FREQ=DAILY;BYHOUR=" + numbers(24) + ";BYMINUTE=" + numbers(60) + ";BYSECOND=" + numbers(60))
	entry, _, err := ParseCalendar([]byte(event))
	if err != nil {
		t.Fatal(err)
	}

	year := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	q := NewQuery(Filter{Name: "VCALENDAR", Children: []Filter{{Name: "VEVENT", Range: &Range{year, year.AddDate(0, 0, 1)}}}}, &Zone{})
	for range 10 * maxQuerySteps / maxObjectSteps {
		if !q.Matches(entry) {
			t.Fatal("an event that recurs every second does not match")
		}
	}

	if q.budget != 0 {
		t.Errorf("%d steps left, want 0: occurrences must be charged to the budget", q.budget)
	}
}

func numbers(n int) string {
	var all []string
	for i := range n {
		all = append(all, fmt.Sprint(i))
	}
	return strings.Join(all, ",")
}
