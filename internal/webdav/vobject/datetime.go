package vobject

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// dateTime is an iCalendar DATE or DATE-TIME value. Unless utc is set, it is a local time represented as UTC.
type dateTime struct {
	time.Time
	date bool
	utc  bool
}

func parseDateTime(text string) (dateTime, error) {
	text = strings.TrimSpace(text)
	switch len(text) {
	case len("20060102"):
		t, err := time.Parse("20060102", text)
		return dateTime{t, true, false}, err
	case len("20060102T150405Z"):
		t, err := time.Parse("20060102T150405Z", text)
		return dateTime{t, false, true}, err
	}
	t, err := time.Parse("20060102T150405", text)
	return dateTime{t, false, false}, err
}

// maxDuration caps durations so that time arithmetic does not overflow.
const maxDuration = 200 * 366 * day

// parseDuration parses an iCalendar DURATION value such as P1W, -PT15M or P1DT2H.
func parseDuration(text string) (time.Duration, error) {
	errInvalid := fmt.Errorf("invalid duration %.40q", text)
	text, negative := strings.CutPrefix(strings.ToUpper(strings.TrimSpace(text)), "-")
	text, ok := strings.CutPrefix(strings.TrimPrefix(text, "+"), "P")
	if !ok {
		return 0, errInvalid
	}

	units := map[byte]time.Duration{'W': 7 * day, 'D': day, 'H': time.Hour, 'M': time.Minute, 'S': time.Second}
	sum := 0.0
	for text = strings.Replace(text, "T", "", 1); text != ""; {
		end := strings.IndexAny(text, "WDHMS")
		if end < 1 {
			return 0, errInvalid
		}
		n, err := strconv.ParseUint(text[:end], 10, 40)
		if err != nil {
			return 0, errInvalid
		}
		sum += float64(n) * float64(units[text[end]])
		text = text[end+1:]
	}

	d := time.Duration(min(sum, float64(maxDuration)))
	if negative {
		return -d, nil
	}
	return d, nil
}
