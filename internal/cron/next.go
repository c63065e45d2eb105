package cron

import "time"

// searchHorizon is how far ahead a time is looked for. The 29th of February is a given weekday once in 28 years, or in 40 where a
// century has no leap year.
const searchHorizon = 41 * 366 * 24 * time.Hour

// Next is the first time after t; zero if there is none.
//
// When the clocks of the zone change, a schedule that names its hours keeps to what clocks show: a time that is skipped is made
// up for when the clocks have gone forward, once for all that were skipped, and a time that clocks show twice counts once. A
// schedule for every hour goes on as time passes.
func (s Schedule) Next(t time.Time, zone *time.Location) time.Time {
	return s.firstBetween(t, t.Add(searchHorizon), zone)
}

// Latest is the last time after one moment and up to another; zero if there is none.
func (s Schedule) Latest(after, until time.Time, zone *time.Location) time.Time {
	for back := 2 * time.Minute; ; back *= 4 { // the latest is nearly always of this minute
		from := until.Add(-min(back, searchHorizon))
		if from.Before(after) {
			from = after
		}
		latest := s.firstBetween(from, until, zone)
		for next := latest; !next.IsZero(); next = s.firstBetween(next, until, zone) {
			latest = next
		}
		if !latest.IsZero() || !from.After(after) || back > searchHorizon {
			return latest
		}
	}
}

// firstBetween is the first time after one moment and up to another; zero if there is none.
func (s Schedule) firstBetween(after, until time.Time, zone *time.Location) time.Time {
	if s.every > 0 {
		at := after.Truncate(s.every).Add(s.every)
		if at.After(until) {
			return time.Time{}
		}
		return at.In(zone)
	}
	for from := nextMinute(after); !from.After(until); {
		offset := offsetAt(from, zone)
		begin, end := from.In(zone).ZoneBounds()
		if !end.IsZero() && !end.After(from) { // Go takes each year for one of 365 days, where a rule says when clocks change
			end = from.Truncate(24 * time.Hour).Add(24 * time.Hour)
		}
		if end.IsZero() || end.After(until) {
			end = until.Add(1) // that moment itself may be one
		}
		if !begin.IsZero() && s.restrictsHours() {
			before := offsetAt(begin.Add(-1), zone)
			if from.Sub(begin) < time.Minute && !s.firstMatch(wallClock(begin, before), wallClock(begin, offset)).IsZero() {
				return from.In(zone)
			}
			if repeated := begin.Add(before - offset); repeated.After(from) {
				from = repeated
			}
		}
		if at := s.firstMatch(wallClock(from, offset), wallClock(end, offset)); !at.IsZero() {
			return at.Add(-offset).In(zone)
		}
		from = nextMinute(end.Add(-1))
	}
	return time.Time{}
}

func nextMinute(t time.Time) time.Time { return t.Truncate(time.Minute).Add(time.Minute) }

func offsetAt(t time.Time, zone *time.Location) time.Duration {
	_, seconds := t.In(zone).Zone()
	return time.Duration(seconds) * time.Second
}

// wallClock is what clocks show that are ahead by offset, as if it were UTC: there every day has 24 hours.
func wallClock(t time.Time, offset time.Duration) time.Time { return t.UTC().Add(offset) }

func (s Schedule) restrictsHours() bool { return s.fields[hour] != 1<<24-1 }

// firstMatch is the first minute that fits, from one moment on and before another; zero if there is none. Clocks do not change here.
func (s Schedule) firstMatch(from, to time.Time) time.Time {
	for at := from; at.Before(to); {
		switch {
		case !s.matchesDay(at):
			at = at.Truncate(24 * time.Hour).Add(24 * time.Hour)
		case !s.fields[hour].has(at.Hour()):
			at = at.Truncate(time.Hour).Add(time.Hour)
		case !s.fields[minute].has(at.Minute()):
			at = at.Add(time.Minute)
		default:
			return at
		}
	}
	return time.Time{}
}

func (s Schedule) matchesDay(t time.Time) bool {
	number, weekday := s.fields[day].has(t.Day()), s.fields[dayOfWeek].has(int(t.Weekday()))
	return s.fields[month].has(int(t.Month())) && (number && weekday || s.dayOrWeekday && (number || weekday))
}
