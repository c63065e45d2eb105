package vobject

import (
	"slices"
	"time"

	"github.com/teambition/rrule-go"
)

// occurrencesIn returns the sorted occurrences of the rule in one period of its frequency. ok is false if the work
// budget ran out.
func (r *recurrenceRule) occurrencesIn(period time.Time, budget *workBudget) (set []time.Time, ok bool) {
	if r.Freq >= rrule.HOURLY {
		set = r.subDailyOccurrences(period)
	} else {
		end := r.periodEnd(period)
		for d := period; d.Before(end); d = d.AddDate(0, 0, 1) {
			if !budget.spend(1) {
				return nil, false
			}
			if !r.inMonth(d) { // skip to the next month
				d = time.Date(d.Year(), d.Month()+1, 0, 0, 0, 0, 0, time.UTC)
				continue
			}
			if !r.onDay(d) {
				continue
			}

			times, ok := r.daily(budget)
			if !ok {
				return nil, false
			}

			for _, s := range times {
				set = append(set, d.Add(time.Duration(s)*time.Second))
			}
		}
	}

	if len(r.Bysetpos) == 0 {
		return set, true
	}

	var picked []time.Time
	for i, t := range set {
		if has(r.Bysetpos, i+1) || has(r.Bysetpos, i-len(set)) {
			picked = append(picked, t)
		}
	}
	return picked, true
}

// periodEnd returns the end of a single period, ignoring INTERVAL.
func (r *recurrenceRule) periodEnd(period time.Time) time.Time {
	one := *r
	one.Interval = 1
	return one.forward(period, 1)
}

// subDailyOccurrences returns the occurrences in one period of an hourly, minutely or secondly rule.
func (r *recurrenceRule) subDailyOccurrences(period time.Time) (set []time.Time) {
	if !r.onDay(period) || !allows(r.Byhour, period.Hour()) || (r.Freq > rrule.HOURLY && !allows(r.Byminute, period.Minute())) ||
		(r.Freq > rrule.MINUTELY && !allows(r.Bysecond, period.Second())) {
		return nil
	}

	minutes, seconds := r.Byminute, r.Bysecond
	if r.Freq > rrule.HOURLY {
		minutes = []int{period.Minute()}
	}

	if r.Freq > rrule.MINUTELY {
		seconds = []int{period.Second()}
	}

	for _, s := range timesOf([]int{period.Hour()}, minutes, seconds) {
		set = append(set, midnight(period).Add(time.Duration(s)*time.Second))
	}
	return set
}

func (r *recurrenceRule) inMonth(d time.Time) bool { return allows(r.Bymonth, int(d.Month())) }

// onDay reports whether the rule's BY parts allow occurrences on day d.
func (r *recurrenceRule) onDay(d time.Time) bool {
	if !r.inMonth(d) {
		return false
	}
	month := daysIn(d.Year(), d.Month())
	year := time.Date(d.Year(), 12, 31, 0, 0, 0, 0, time.UTC).YearDay()
	return matchesOrdinal(r.Bymonthday, d.Day(), month) && matchesOrdinal(r.Byyearday, d.YearDay(), year) && r.inWeek(d) &&
		r.onWeekday(d, month, year)
}

func daysIn(year int, month time.Month) int {
	return time.Date(year, month+1, 0, 0, 0, 0, 0, time.UTC).Day()
}

// matchesOrdinal reports whether list is empty or selects position nth of a sequence. Negative entries count from the
// end, so -1 is the last position.
func matchesOrdinal(list []int, nth, of int) bool {
	return len(list) == 0 || has(list, nth) || has(list, nth-of-1)
}

// inWeek reports whether d matches BYWEEKNO. Week 1 is the first week that has at least four days in the year.
func (r *recurrenceRule) inWeek(d time.Time) bool {
	if len(r.Byweekno) == 0 {
		return true
	}
	nth, year := r.weekNumber(d)
	last, _ := r.weekNumber(time.Date(year, 12, 28, 0, 0, 0, 0, time.UTC))
	return matchesOrdinal(r.Byweekno, nth, last)
}

func (r *recurrenceRule) weekNumber(d time.Time) (nth, year int) {
	middle := r.week(d).AddDate(0, 0, 3)
	return (middle.YearDay()-1)/7 + 1, middle.Year()
}

// onWeekday reports whether d matches BYDAY, such as every Monday or the last Friday. month and year are the numbers of
// days in the month and year of d.
func (r *recurrenceRule) onWeekday(d time.Time, month, year int) bool {
	if len(r.Byweekday) == 0 {
		return true
	}

	nth, of := d.Day(), month
	if r.Freq == rrule.YEARLY && len(r.Bymonth) == 0 {
		nth, of = d.YearDay(), year
	}

	weekday := (int(d.Weekday()) + 6) % 7
	return slices.ContainsFunc(r.Byweekday, func(w rrule.Weekday) bool {
		if w.Day() != weekday {
			return false
		}
		return w.N() == 0 || r.Freq > rrule.MONTHLY || w.N() == (nth-1)/7+1 || w.N() == -((of-nth)/7+1)
	})
}
