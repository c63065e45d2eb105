package cron

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func location(t testing.TB, name string) *time.Location {
	t.Helper()
	zone, err := time.LoadLocation(name)
	if err != nil {
		t.Fatal(err)
	}
	return zone
}

// This test covers daylight saving transitions. In Berlin, clocks jump from 02:00 to 03:00 on 29 March 2026, and from
// 03:00 back to 02:00 on 25 October.
func TestNextAcrossDSTTransitions(t *testing.T) {
	for name, tt := range map[string]struct {
		line, zone, from string
		want             []string
	}{
		"skipped time runs after the jump":   {"30 2 * * *", "Europe/Berlin", "2026-03-28 12:00", []string{"29 03:00 CEST", "30 02:30 CEST"}},
		"several skipped times run once":     {"0-50/10 2 * * *", "Europe/Berlin", "2026-03-28 12:00", []string{"29 03:00 CEST", "30 02:00 CEST"}},
		"skipped time merges with next hour": {"0 2,3 * * *", "Europe/Berlin", "2026-03-28 12:00", []string{"29 03:00 CEST", "30 02:00 CEST"}},
		"repeated time runs once":            {"30 2 * * *", "Europe/Berlin", "2026-10-24 12:00", []string{"25 02:30 CEST", "26 02:30 CET"}},
		"same in uWSGI notation":             {"30 2 -1 -1 -1", "Europe/Berlin", "2026-10-24 12:00", []string{"25 02:30 CEST", "26 02:30 CET"}},
		"end of the repeated hour":           {"0 3 * * *", "Europe/Berlin", "2026-10-24 12:00", []string{"25 03:00 CET", "26 03:00 CET"}},
		"hourly job continues in spring":     {"30 * * * *", "Europe/Berlin", "2026-03-29 01:00", []string{"29 01:30 CET", "29 03:30 CEST", "29 04:30 CEST"}},
		"hourly job continues in autumn":     {"30 * * * *", "Europe/Berlin", "2026-10-25 01:00", []string{"25 01:30 CEST", "25 02:30 CEST", "25 02:30 CET", "25 03:30 CET"}},
		"midnight can be skipped":            {"@daily", "America/Havana", "2026-03-07 12:00", []string{"08 01:00 CDT", "09 00:00 CDT"}},
		"midnight can come twice":            {"@daily", "America/Havana", "2026-10-31 12:00", []string{"01 00:00 CDT", "02 00:00 CST"}},
		"half an hour":                       {"15 2 * * *", "Australia/Lord_Howe", "2026-10-03 12:00", []string{"04 02:30 +11", "05 02:15 +11"}},
		"UTC has no transitions":             {"30 2 * * *", "UTC", "2026-03-28 12:00", []string{"29 02:30 UTC", "30 02:30 UTC"}},
		"steps of @every":                    {"@every 90m", "Europe/Berlin", "2026-03-29 00:50", []string{"29 01:00 CET", "29 03:30 CEST", "29 05:00 CEST"}},
	} {
		t.Run(name, func(t *testing.T) {
			s, zone := parseLine(t, tt.line), location(t, tt.zone)
			at, err := time.ParseInLocation("2006-01-02 15:04", tt.from, zone)
			if err != nil {
				t.Fatal(err)
			}

			var got []string
			for range tt.want {
				at = s.Next(at, zone)
				got = append(got, at.Format("02 15:04 MST"))
			}
			if !slices.Equal(got, tt.want) {
				t.Errorf("%s from %s: %q, want %q", tt.line, tt.from, got, tt.want)
			}
		})
	}
}

// A minute field that starts with * runs in both copies of a repeated hour, and does not make up for a skipped hour.
func TestWildcardMinuteFollowsElapsedTime(t *testing.T) {
	berlin := location(t, "Europe/Berlin")
	for line, want := range map[string]struct{ spring, autumn int }{
		"* 0-22 * * *":    {22 * 60, 24 * 60},
		"*/10 2 * * *":    {0, 12},
		"*/30,5 2 * * *":  {0, 6},
		"-1 2 -1 -1 -1":   {0, 120},
		"-15 -2 -1 -1 -1": {11 * 4, 13 * 4},
		"0-59 2 * * *":    {1, 60},
		"0 */2 * * *":     {12, 12},
	} {
		s := parseLine(t, line)
		runsOn := func(month time.Month, day int) (n int) {
			midnight := time.Date(2026, month, day, 0, 0, 0, 0, berlin)
			for at := s.Next(midnight.Add(-1), berlin); at.Day() == day; at = s.Next(at, berlin) {
				n++
			}
			return n
		}

		if spring, autumn := runsOn(time.March, 29), runsOn(time.October, 25); spring != want.spring || autumn != want.autumn {
			t.Errorf("%s runs %d times in spring and %d times in autumn, want %+v", line, spring, autumn, want)
		}
	}
}

// drawField generates the text of a random schedule field and an independent predicate for the values that it matches.
func drawField(r *rapid.T, f fieldSpec) (text string, matches func(int) bool) {
	number := func(label string, lowest int) int { return rapid.IntRange(lowest, f.max).Draw(r, f.name+label) }
	switch rapid.IntRange(0, 6).Draw(r, f.name) {
	case 0, 1, 2:
		return rapid.SampledFrom([]string{"*", "-1"}).Draw(r, f.name+" any"), func(int) bool { return true }
	case 3:
		n := number(" -N", 1)
		return "-" + strconv.Itoa(n), func(v int) bool { return v%n == 0 }
	case 4:
		n := number(" */N", 1)
		return "*/" + strconv.Itoa(n), func(v int) bool { return (v-f.min)%n == 0 }
	case 5:
		from := number(" from", f.min)
		to, step := number(" to", from), number(" step", 1)
		return fmt.Sprintf("%d-%d/%d", from, to, step), func(v int) bool { return v >= from && v <= to && (v-from)%step == 0 }
	}

	list := rapid.SliceOfNDistinct(rapid.IntRange(f.min, f.max), 1, 4, rapid.ID).Draw(r, f.name+" list")
	var words []string
	for _, v := range list {
		words = append(words, strconv.Itoa(v))
	}
	return strings.Join(words, ","), func(v int) bool { return slices.Contains(list, v) }
}

// scanMinutes is a reference implementation that finds all scheduled times in a range of days by testing every minute
// and tracking which local times have already occurred.
func scanMinutes(matches [5]func(int) bool, either, wildcardMinute bool, from time.Time, days int) (all []time.Time) {
	wallTime := func(t time.Time) time.Time {
		return time.Date(t.Year(), t.Month(), t.Day(), t.Hour(), t.Minute(), 0, 0, time.UTC)
	}
	due := func(t time.Time) bool {
		number, weekday := matches[day](t.Day()), matches[dayOfWeek](int(t.Weekday()))
		return matches[minute](t.Minute()) && matches[hour](t.Hour()) && matches[month](int(t.Month())) && (number && weekday || either && (number || weekday))
	}

	namesHours := false
	for h := range 24 {
		namesHours = namesHours || !matches[hour](h)
	}
	seen, last := map[time.Time]bool{}, wallTime(from.Add(-24*time.Hour))

	for at := from.Add(-24 * time.Hour).Add(time.Minute); !at.After(from.Add(time.Duration(days) * 24 * time.Hour)); at = at.Add(time.Minute) {
		now := wallTime(at)
		starts := due(now)
		if namesHours && !wildcardMinute {
			starts = starts && !seen[now]
			for skipped := last.Add(time.Minute); skipped.Before(now); skipped = skipped.Add(time.Minute) {
				starts = starts || due(skipped)
			}
		}

		if starts && at.After(from) {
			all = append(all, at)
		}
		seen[now], last = true, now
	}
	return all
}

// Next and Latest agree with a scan of every minute.
func TestNextMatchesMinuteByMinuteScan(t *testing.T) {
	zones := []string{"UTC", "Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "America/Havana", "Africa/Casablanca", "Asia/Kathmandu"}
	rapid.Check(t, func(r *rapid.T) {
		var texts [5]string
		var matches [5]func(int) bool
		for i, f := range fieldSpecs {
			texts[i], matches[i] = drawField(r, f)
		}

		s, err := Parse(texts)
		if err != nil {
			r.Skip("the schedule matches no date")
		}

		zone := location(t, rapid.SampledFrom(zones).Draw(r, "zone"))
		from := time.Unix(60*rapid.Int64Range(28e6, 40e6).Draw(r, "minute"), 0).In(zone) // 2023 to 2046; from 2038 on, a rule defines the transitions
		if _, change := from.ZoneBounds(); !change.IsZero() && rapid.Bool().Draw(r, "near a change") {
			from = change.Truncate(time.Minute).Add(-time.Duration(rapid.IntRange(0, 300).Draw(r, "before")) * time.Minute)
		}

		either := !strings.ContainsAny(texts[day][:1], "*-") && !strings.ContainsAny(texts[dayOfWeek][:1], "*-")
		wildcardMinute := strings.ContainsAny(texts[minute][:1], "*-")
		const days = 3
		at, end := from, from.Add(days*24*time.Hour)
		for _, want := range scanMinutes(matches, either, wildcardMinute, from, days) {
			next := s.Next(at, zone)
			if !next.Equal(want) {
				r.Fatalf("%q in %s after %v: Next = %v, want %v", texts, zone, at, next, want)
			}
			if latest := s.Latest(from, next.Add(59*time.Second), zone); !latest.Equal(want) {
				r.Fatalf("%q in %s: Latest up to %v = %v", texts, zone, next, latest)
			}
			at = next
		}

		if next := s.Next(at, zone); !next.IsZero() && !next.After(end) {
			r.Fatalf("%q in %s after %v: Next = %v, want none before %v", texts, zone, at, next, end)
		}
	})
}

func TestNextFindsRareDates(t *testing.T) {
	at := parseLine(t, "0 0 29 feb *").Next(time.Date(2097, 1, 1, 0, 0, 0, 0, time.UTC), time.UTC)
	if at.Year() != 2104 {
		t.Errorf("the first 29 February after 2097 is in %d, want 2104", at.Year())
	}

	berlin := location(t, "Europe/Berlin")
	at = parseLine(t, "0 10 * * *").Next(time.Date(2040, 12, 30, 12, 0, 0, 0, berlin), berlin)
	if at.Format(time.DateOnly) != "2040-12-31" {
		t.Errorf("the day after 30 December of a leap year is %v", at)
	}

	// If the day or the weekday starts with *, both must match.
	at = parseLine(t, "0 0 */28 feb mon").Next(time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC), time.UTC)
	if at.Format(time.DateOnly) != "2027-02-01" {
		t.Errorf("the first Monday that is the 1st or 29th of February is %v", at)
	}
}

func BenchmarkNext(b *testing.B) {
	s, zone := parseLine(b, "30 2 * * *"), location(b, "Europe/Berlin")
	at := time.Date(2026, 7, 1, 0, 0, 0, 0, zone)
	for b.Loop() {
		s.Next(at, zone)
	}
}
