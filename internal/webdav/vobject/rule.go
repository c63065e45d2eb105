package vobject

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/teambition/rrule-go"
)

// rule is an RRULE (RFC 5545, 3.3.10). Times in it are local ones, kept as if they were UTC.
//
// rrule-go reads the text, and tests compare with what it finds. It cannot be left alone with rules of strangers: one
// for each second on the 30th of February keeps it busy for hours, and nothing can stop it.
type rule struct {
	rrule.ROption
	until stamp // of no value: there is no end
	start time.Time
	times []int // seconds of a day, once a day has needed them
}

// parseRule reads a rule that begins at start.
func parseRule(text string, start time.Time) (*rule, error) {
	r := &rule{start: start}
	var rest []string
	for part := range strings.SplitSeq(strings.ToUpper(strings.TrimSpace(text)), ";") {
		if until, ok := strings.CutPrefix(part, "UNTIL="); ok {
			var err error
			if r.until, err = parseStamp(until); err != nil {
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
	checked.Freq = rrule.HOURLY                        // else it makes a list of all products of hours, minutes and seconds, however often each stands there
	if _, err := rrule.NewRRule(checked); err != nil { // it looks whether numbers are in their bounds
		return nil, err
	}
	r.ROption = *option
	most := 10_000
	if r.Freq > rrule.MONTHLY {
		most = int(mostSpan / r.unit()) // a Duration has no room for more
	}
	r.Interval = min(max(r.Interval, 1), most)
	r.complete()
	return r, nil
}

// complete takes from the start what the rule does not say.
func (r *rule) complete() {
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

// daily are the seconds of a day on which a rule has starts. ok is false if the steps did not suffice.
func (r *rule) daily(left *steps) (times []int, ok bool) {
	if !left.take(len(r.Byhour) * len(r.Byminute) * len(r.Bysecond)) {
		return nil, false
	}
	if r.times == nil {
		r.times = timesOf(r.Byhour, r.Byminute, r.Bysecond)
	}
	return r.times, true
}

var weekdays = []rrule.Weekday{rrule.SU, rrule.MO, rrule.TU, rrule.WE, rrule.TH, rrule.FR, rrule.SA}

// timesOf are the seconds of a day with these hours, minutes and seconds.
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

// steps is how much work is left. One is about looking at one day.
type steps int

func (s *steps) take(n int) bool {
	*s -= steps(n)
	return *s >= 0
}

// each calls found with the starts from about from on and up to to, in their order, until found says that it is
// enough. It is false if the steps did not suffice.
func (r *rule) each(from, to time.Time, left *steps, found func(time.Time) bool) bool {
	count := 0
	for period, ok := r.first(from); ok && !period.After(to); period = r.next(period) {
		set, ok := r.set(period, left)
		if !ok || !left.take(1+len(set)) {
			return false
		}
		for _, t := range set {
			if t.Before(r.start) {
				continue
			}
			if count++; r.Count > 0 && count > r.Count || t.After(to) || !found(t) {
				return true
			}
		}
	}
	return true
}

// first is the period to begin with. Where starts are counted it is the very first.
func (r *rule) first(from time.Time) (time.Time, bool) {
	period := r.begin(r.start)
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

// begin is the begin of the period around a time.
func (r *rule) begin(t time.Time) time.Time {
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

// week is the first day of the week around a time.
func (r *rule) week(t time.Time) time.Time {
	monday0 := (int(t.Weekday()) + 6) % 7
	return midnight(t).AddDate(0, 0, -((monday0 - r.Wkst.Day() + 7) % 7))
}

// unit is how long a period is, but for months and years.
func (r *rule) unit() time.Duration {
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

// forward is the period n intervals later.
func (r *rule) forward(period time.Time, n int) time.Time {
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

// next is the next period that can have a start in it: a day on which there is none is left at once.
func (r *rule) next(period time.Time) time.Time {
	after := r.forward(period, 1)
	if r.Freq < rrule.HOURLY {
		return after
	}
	free := after // when the next day, hour or minute begins that the rule does not exclude
	switch {
	case !r.onDay(after):
		free = midnight(after).Add(day)
	case r.Freq > rrule.HOURLY && !allows(r.Byhour, after.Hour()):
		free = after.Truncate(time.Hour).Add(time.Hour)
	case r.Freq > rrule.MINUTELY && !allows(r.Byminute, after.Minute()):
		free = after.Truncate(time.Minute).Add(time.Minute)
	}
	step := time.Duration(r.Interval) * r.unit()
	return after.Add((free.Sub(after) + step - 1) / step * step)
}

func allows(list []int, n int) bool { return len(list) == 0 || has(list, n) }

// has is for the lists of a rule, which are in order.
func has(list []int, n int) bool {
	_, found := slices.BinarySearch(list, n)
	return found
}
