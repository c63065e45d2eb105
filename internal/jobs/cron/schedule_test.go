package cron

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func parseLine(t testing.TB, line string) Schedule {
	t.Helper()
	s, _, err := ParseLine(line + " command")
	if err != nil {
		t.Fatalf("ParseLine(%q): %v", line, err)
	}
	return s
}

// This test lists the values that each form of field syntax matches.
func TestFieldSyntax(t *testing.T) {
	for text, want := range map[string][]int{
		"minute 7":           {7},
		"minute -20":         {0, 20, 40},
		"minute -60":         {0},
		"minute */20":        {0, 20, 40},
		"minute 5/20":        {5, 25, 45},
		"minute 10-30/10":    {10, 20, 30},
		"minute 50-52,1,1-2": {1, 2, 50, 51, 52},
		"day -10":            {10, 20, 30}, // multiples of 10, as in uWSGI
		"day */10":           {1, 11, 21, 31},
		"month -6":           {6, 12},
		"month jan,Jun-aug":  {1, 6, 7, 8},
		"weekday 7":          {0},
		"weekday sun":        {0},
		"weekday mon-fri":    {1, 2, 3, 4, 5},
		"weekday fri-sun":    {0, 5, 6},
		"weekday 5-7":        {0, 5, 6},
		"weekday 0-7":        {0, 1, 2, 3, 4, 5, 6},
		"weekday 7-2":        {0, 1, 2},
		"weekday -2":         {0, 2, 4, 6},
		"weekday 7/2":        {0, 2, 4, 6},
	} {
		name, value, _ := strings.Cut(text, " ")
		i := slices.IndexFunc(fieldSpecs[:], func(f fieldSpec) bool { return f.name == name })
		all, err := fieldSpecs[i].parse(value)
		var got []int

		for n := range 64 {
			if all.has(n) {
				got = append(got, n)
			}
		}
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%s matches %v, %v; want %v", text, got, err, want)
		}
	}
}

func TestParseLineErrors(t *testing.T) {
	for line, want := range map[string]string{
		"":                          "five fields",
		"0 0 1 * * ? date":          "no seconds field",
		"0 0 1 * * MON-FRI date":    "no seconds field",
		"* * * *":                   "five fields",
		"* * * * *":                 "the command is missing",
		"-1 -1 -1 -1 -1":            "the command is missing",
		"0 */5 * * * * backup":      `expected a command, found "*"`,
		"60 * * * * x":              `minute "60": "60" is not a number from 0 to 59`,
		"* 24 * * * x":              `hour "24"`,
		"* * 0 * * x":               `day "0"`,
		"* * * 13 * x":              `"13" is neither a number from 1 to 12 nor a name such as jan`,
		"* * * * monday x":          `"monday" is neither a number from 0 to 6 nor a name such as sun`,
		"-90 * * * * x":             "@every",
		"*/0 * * * * x":             `step "0" is not a number`,
		"* 22-2 * * * x":            "22-2 ends before it starts",
		"1, * * * * x":              `"" is not a number`,
		"+5 * * * * x":              `"+5" is not a number`,
		"0 0 30 2 * x":              "the schedule never matches a valid date",
		"0 0 31 2,4,6,9,11 * x":     "the schedule never matches a valid date",
		"@often x":                  "use @yearly",
		"@every 90 x":               "must be whole seconds",
		"@every 500ms x":            "must be whole seconds",
		"@every -5s x":              "must be whole seconds",
		"@every":                    "must be whole seconds",
		"@daily":                    "the command is missing",
		"61 25 * * * two at a time": `hour "25"`,
	} {
		if s, _, err := ParseLine(line); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("ParseLine(%q) = %q, %v; want an error with %q", line, s, err, want)
		}
	}
}

func TestParseLine(t *testing.T) {
	for line, want := range map[string][2]string{
		"59  2 -1 -1\t-1   backup  --all ": {"59 2 -1 -1 -1", "backup  --all"},
		"*/5 8-18 * * mon-fri /bin/poll":   {"*/5 8-18 * * mon-fri", "/bin/poll"},
		"@daily x":                         {"@daily", "x"},
		"@every 90s x y":                   {"@every 90s", "x y"},
	} {
		s, command, err := ParseLine(line)
		if got := [2]string{s.String(), command}; err != nil || got != want {
			t.Errorf("ParseLine(%q) = %q, %v; want %q", line, got, err, want)
		}
	}
}

// These values appear in the uWSGI-compatible stats of a job.
func TestUWSGIFields(t *testing.T) {
	for line, want := range map[string][5]int{
		"-1 -1 -1 -1 -1":       {-1, -1, -1, -1, -1},
		"59 2 -1 -1 5":         {59, 2, -1, -1, 5},
		"-5 -2 -10 -3 -2":      {-5, -2, -10, -3, -2},
		"*/5 * * jan sun":      {-5, -1, -1, 1, 0},
		"1,7 8-18 * * mon-fri": {-1, -1, -1, -1, -1},
		"@hourly":              {0, -1, -1, -1, -1},
		"@every 90s":           {-1, -1, -1, -1, -1},
	} {
		if d := cmp.Diff(want, parseLine(t, line).UWSGIFields()); d != "" {
			t.Errorf("UWSGIFields of %q (-want +got):\n%s", line, d)
		}
	}
}

func FuzzParseLine(f *testing.F) {
	for _, line := range []string{"-1 -1 -1 -1 -1 x", "*/5 8-18,20 1 jan-mar fri-sun x", "@weekly x", "@every 1h30m x", "7/2 7 7 7 7/2 x", "0 0 29 -2 -7 x"} {
		f.Add(line)
	}
	begin := time.Date(2026, 3, 28, 23, 30, 0, 0, time.UTC)
	zone, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		f.Fatal(err)
	}

	f.Fuzz(func(t *testing.T, line string) {
		s, command, err := ParseLine(line)
		if err != nil {
			return
		}

		again, _, err := ParseLine(s.String() + " " + command)
		if err != nil || again != s {
			t.Fatalf("%q is %+v, and what it prints, %q, is %+v, %v", line, s, s, again, err)
		}
		at := s.Next(begin, zone)
		if !at.After(begin) || !s.Latest(begin, at, zone).Equal(at) {
			t.Fatalf("%q: Next = %v, and Latest up to there = %v", line, at, s.Latest(begin, at, zone))
		}
	})
}
