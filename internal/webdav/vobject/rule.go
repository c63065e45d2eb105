package vobject

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/teambition/rrule-go"
)

// recurrenceRule is a parsed RRULE (RFC 5545, section 3.3.10). Its times are local times, represented as UTC.
//
// rrule-go parses the rule and serves as the reference in tests, but its iterator is not safe for untrusted input: a
// rule for every second of February 30 runs for hours and cannot be interrupted.
type recurrenceRule struct {
	rrule.ROption
	until dateTime // zero if the rule has no UNTIL
	start time.Time
	times []int // cached result of daily
}

// parseRule parses an RRULE whose DTSTART is start.
func parseRule(text string, start time.Time) (*recurrenceRule, error) {
	r := &recurrenceRule{start: start}
	var rest []string
	for part := range strings.SplitSeq(strings.ToUpper(strings.TrimSpace(text)), ";") {
		if until, ok := strings.CutPrefix(part, "UNTIL="); ok {
			var err error
			r.until, err = parseDateTime(until)
			if err != nil {
				return nil, err
			}
		} else if part != "" {
			rest = append(rest, part)
		}
	}

	option, err := rrule.StrToROption(strings.Join(rest, ";"))
	if err != nil {
		return nil, err
	}

	checked := *option
	checked.Freq = rrule.HOURLY                        // otherwise rrule-go builds the product of hours, minutes and seconds, with duplicates
	if _, err := rrule.NewRRule(checked); err != nil { // only to validate the ranges of the values
		return nil, err
	}

	r.ROption = *option
	limit := 10_000
	if r.Freq > rrule.MONTHLY {
		limit = int(maxDuration / r.unit()) // avoid overflowing time.Duration
	}

	r.Interval = min(max(r.Interval, 1), limit)
	r.normalize()
	return r, nil
}

// normalize fills in omitted BY parts from the start time, then sorts the lists and removes duplicates.
func (r *recurrenceRule) normalize() {
	if len(r.Byweekno)+len(r.Byyearday)+len(r.Bymonthday)+len(r.Byweekday) == 0 {
		switch r.Freq {
		case rrule.YEARLY:
			if len(r.Bymonth) == 0 {
				r.Bymonth = []int{int(r.start.Month())}
			}
			r.Bymonthday = []int{r.start.Day()}
		case rrule.MONTHLY:
			r.Bymonthday = []int{r.start.Day()}
		case rrule.WEEKLY:
			r.Byweekday = []rrule.Weekday{weekdays[r.start.Weekday()]}
		}
	}

	if len(r.Byhour) == 0 && r.Freq < rrule.HOURLY {
		r.Byhour = []int{r.start.Hour()}
	}
	if len(r.Byminute) == 0 && r.Freq < rrule.MINUTELY {
		r.Byminute = []int{r.start.Minute()}
	}
	if len(r.Bysecond) == 0 && r.Freq < rrule.SECONDLY {
		r.Bysecond = []int{r.start.Second()}
	}

	for _, list := range []*[]int{&r.Bymonth, &r.Byweekno, &r.Byyearday, &r.Bymonthday, &r.Byhour, &r.Byminute, &r.Bysecond, &r.Bysetpos} {
		slices.Sort(*list)
		*list = slices.Compact(*list)
	}
	slices.SortFunc(r.Byweekday, func(a, b rrule.Weekday) int { return cmp.Or(a.Day()-b.Day(), a.N()-b.N()) })
	r.Byweekday = slices.Compact(r.Byweekday)
}

// daily returns the times of day at which the rule fires, in seconds since midnight. ok is false if the work budget ran
// out.
func (r *recurrenceRule) daily(budget *workBudget) (times []int, ok bool) {
	if !budget.spend(len(r.Byhour) * len(r.Byminute) * len(r.Bysecond)) {
		return nil, false
	}
	if r.times == nil {
		r.times = timesOf(r.Byhour, r.Byminute, r.Bysecond)
	}
	return r.times, true
}

var weekdays = []rrule.Weekday{rrule.SU, rrule.MO, rrule.TU, rrule.WE, rrule.TH, rrule.FR, rrule.SA}

// timesOf returns every combination of the given hours, minutes and seconds, in seconds since midnight.
func timesOf(hours, minutes, seconds []int) (times []int) {
	for _, h := range hours {
		for _, m := range minutes {
			for _, s := range seconds {
				times = append(times, h*3600+m*60+s)
			}
		}
	}
	return times
}

const day = 24 * time.Hour

func midnight(t time.Time) time.Time { return t.Truncate(day) }

// workBudget is the number of steps that an evaluation may still take. One step is about the cost of testing one day
// against a rule.
type workBudget int

func (b *workBudget) spend(n int) bool {
	*b -= workBudget(n)
	return *b >= 0
}

// each calls found for the occurrences up to to, in order, until found returns false. It may also yield some
// occurrences before from. It returns false if the work budget ran out.
func (r *recurrenceRule) each(from, to time.Time, budget *workBudget, found func(time.Time) bool) bool {
	count := 0
	for period, ok := r.first(from); ok && !period.After(to); period = r.next(period) {
		set, ok := r.occurrencesIn(period, budget)
		if !ok || !budget.spend(1+len(set)) {
			return false
		}
		for _, t := range set {
			if t.Before(r.start) {
				continue
			}
			if count++; (r.Count > 0 && count > r.Count) || t.After(to) || !found(t) {
				return true
			}
		}
	}
	return true
}

// first returns the period at which to start iterating. A rule with COUNT must be iterated from its beginning.
func (r *recurrenceRule) first(from time.Time) (time.Time, bool) {
	period := r.periodStart(r.start)
	if r.Count > 0 || !from.After(r.start) {
		return period, true
	}

	units := 0
	switch r.Freq {
	case rrule.YEARLY:
		units = from.Year() - period.Year()
	case rrule.MONTHLY:
		units = 12*(from.Year()-period.Year()) + int(from.Month()-period.Month())
	default:
		units = int(from.Sub(period) / r.unit())
	}
	return r.forward(period, units/r.Interval), true
}

// periodStart returns the start of the period that contains t.
func (r *recurrenceRule) periodStart(t time.Time) time.Time {
	switch r.Freq {
	case rrule.YEARLY:
		return time.Date(t.Year(), 1, 1, 0, 0, 0, 0, time.UTC)
	case rrule.MONTHLY:
		return time.Date(t.Year(), t.Month(), 1, 0, 0, 0, 0, time.UTC)
	case rrule.WEEKLY:
		return r.week(t)
	}
	return t.Truncate(r.unit())
}

// week returns the first day of the week that contains t, according to WKST.
func (r *recurrenceRule) week(t time.Time) time.Time {
	monday0 := (int(t.Weekday()) + 6) % 7
	return midnight(t).AddDate(0, 0, -((monday0 - r.Wkst.Day() + 7) % 7))
}

// unit returns the length of one period. It is not valid for monthly and yearly rules.
func (r *recurrenceRule) unit() time.Duration {
	switch r.Freq {
	case rrule.WEEKLY:
		return 7 * day
	case rrule.DAILY:
		return day
	case rrule.HOURLY:
		return time.Hour
	case rrule.MINUTELY:
		return time.Minute
	}
	return time.Second
}

// forward returns the period n intervals after the given one.
func (r *recurrenceRule) forward(period time.Time, n int) time.Time {
	switch n *= r.Interval; r.Freq {
	case rrule.YEARLY:
		return period.AddDate(n, 0, 0)
	case rrule.MONTHLY:
		return period.AddDate(0, n, 0)
	case rrule.WEEKLY:
		return period.AddDate(0, 0, 7*n)
	case rrule.DAILY:
		return period.AddDate(0, 0, n)
	}
	return period.Add(time.Duration(n) * r.unit())
}

// next returns the next period that can contain an occurrence. For sub-daily rules it skips excluded days, hours and
// minutes in one step.
func (r *recurrenceRule) next(period time.Time) time.Time {
	after := r.forward(period, 1)
	if r.Freq < rrule.HOURLY {
		return after
	}

	earliest := after // start of the next day, hour or minute that may be allowed
	switch {
	case !r.onDay(after):
		earliest = midnight(after).Add(day)
	case r.Freq > rrule.HOURLY && !allows(r.Byhour, after.Hour()):
		earliest = after.Truncate(time.Hour).Add(time.Hour)
	case r.Freq > rrule.MINUTELY && !allows(r.Byminute, after.Minute()):
		earliest = after.Truncate(time.Minute).Add(time.Minute)
	}

	step := time.Duration(r.Interval) * r.unit()
	return after.Add((earliest.Sub(after) + step - 1) / step * step)
}

func allows(list []int, n int) bool { return len(list) == 0 || has(list, n) }

// has reports whether the sorted list contains n.
func has(list []int, n int) bool {
	_, found := slices.BinarySearch(list, n)
	return found
}
