package cron

import "time"

// searchHorizon limits how far ahead Next searches. February 29 falls on a given weekday every 28 years, or after 40
// years across a century year that is not a leap year.
const searchHorizon = 41 * 366 * 24 * time.Hour

// Next returns the first scheduled time after t, or the zero time if there is none.
//
// At a daylight saving transition, a schedule with fixed times of day follows local time. Times in the skipped interval
// result in one run when the clock has jumped forward, and a time that occurs twice runs once. A schedule follows elapsed
// time instead if it matches every hour, or if its minute field starts with * or is uWSGI's -N.
func (s Schedule) Next(t time.Time, zone *time.Location) time.Time {
	return s.firstBetween(t, t.Add(searchHorizon), zone)
}

// Latest returns the last scheduled time in the interval (after, until], or the zero time if there is none.
func (s Schedule) Latest(after, until time.Time, zone *time.Location) time.Time {
	for back := 2 * time.Minute; ; back *= 4 { // start with a short window: the result is almost always in the current minute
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

// firstBetween returns the first scheduled time in the interval (after, until], or the zero time if there is none.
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
		if !end.IsZero() && !end.After(from) { // where a rule defines the transitions, ZoneBounds assumes 365-day years
			end = from.Truncate(24 * time.Hour).Add(24 * time.Hour)
		}

		if end.IsZero() || end.After(until) {
			end = until.Add(1) // until is inclusive
		}

		if !begin.IsZero() && s.fixedTimes {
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

// wallClock returns the local time at the given UTC offset, represented in UTC so that every day has 24 hours.
func wallClock(t time.Time, offset time.Duration) time.Time { return t.UTC().Add(offset) }

// firstMatch returns the first minute in [from, to) that matches the schedule, or the zero time if there is none. Its
// arguments come from wallClock, so there are no daylight saving transitions.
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
	number := s.fields[day].has(t.Day())
	weekday := s.fields[dayOfWeek].has(int(t.Weekday()))
	return s.fields[month].has(int(t.Month())) && ((number && weekday) || (s.dayOrWeekday && (number || weekday)))
}
