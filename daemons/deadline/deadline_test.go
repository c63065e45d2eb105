package deadline

import (
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

// at returns a reading in which all clocks show d.
func at(d time.Duration) clock.Reading { return clock.Reading{Boot: d, Mono: d, Raw: d} }

func TestDeadlineThresholds(t *testing.T) {
	timing := Timing{Lease: 5 * time.Second, Soft: 1500 * time.Millisecond, Kill: time.Second}
	d := Deadline{Timing: timing, Since: at(100 * time.Second)}
	for name, tt := range map[string]struct {
		now                      clock.Reading
		mayStart, over, mustKill bool
	}{
		"just renewed":                 {at(100 * time.Second), true, false, false},
		"last start":                   {at(103300 * time.Millisecond), true, false, false},
		"too late for a start":         {at(103301 * time.Millisecond), false, false, false},
		"soft deadline":                {at(103500 * time.Millisecond), false, true, false},
		"kill time":                    {at(104 * time.Second), false, true, true},
		"long after":                   {at(1000 * time.Second), false, true, true},
		"suspended: boot clock counts": {clock.Reading{Boot: 104 * time.Second, Mono: 100 * time.Second, Raw: 100 * time.Second}, false, true, true},
		"slewed: raw clock counts":     {clock.Reading{Boot: 103 * time.Second, Mono: 103 * time.Second, Raw: 104 * time.Second}, false, true, true},
	} {
		t.Run(name, func(t *testing.T) {
			if got := d.MayStart(tt.now); got != tt.mayStart {
				t.Errorf("MayStart = %v, want %v", got, tt.mayStart)
			}
			if got := d.SoftExpired(tt.now); got != tt.over {
				t.Errorf("SoftExpired = %v, want %v", got, tt.over)
			}
			if got := d.MustKill(tt.now); got != tt.mustKill {
				t.Errorf("MustKill = %v, want %v", got, tt.mustKill)
			}
		})
	}

	forever := Deadline{Timing: timing, Forever: true}
	if !forever.MayStart(at(time.Hour)) || forever.SoftExpired(at(time.Hour)) || forever.MustKill(at(time.Hour)) {
		t.Error("a deadline without a lease expired")
	}
}

func TestExtendAcceptsOnlyNewerRenewals(t *testing.T) {
	now := at(20 * time.Second)
	for name, tt := range map[string]struct {
		since clock.Reading
		want  bool
	}{
		"newer":                   {at(12 * time.Second), true},
		"older":                   {at(9 * time.Second), false},
		"the same":                {at(10 * time.Second), false},
		"from the future":         {at(21 * time.Second), false},
		"clocks disagree":         {clock.Reading{Boot: 12 * time.Second, Mono: 12 * time.Second, Raw: 9 * time.Second}, false},
		"at this moment":          {now, true},
		"only raw clock advanced": {clock.Reading{Boot: 10 * time.Second, Mono: 10 * time.Second, Raw: 11 * time.Second}, true},
	} {
		t.Run(name, func(t *testing.T) {
			d := Deadline{Since: at(10 * time.Second)}
			if got := d.Extend(tt.since, now); got != tt.want || (d.Since == tt.since) != (tt.want || name == "the same") {
				t.Errorf("Extend(%v) = %v, since %v; want %v", tt.since, got, d.Since, tt.want)
			}
		})
	}
}

func TestTimerIntervalShortensNearDeadline(t *testing.T) {
	const ms = time.Millisecond
	for _, tt := range []struct {
		left    time.Duration
		nearEnd bool
		want    time.Duration
	}{
		{-ms, false, ms},
		{0, true, ms},
		{50 * ms, false, 50 * ms},
		{50 * ms, true, 50 * ms},
		{120 * ms, false, 100 * ms},
		{4000 * ms, false, 3000 * ms},
		{4000 * ms, true, 100 * ms},
	} {
		if got := TimerInterval(tt.left, tt.nearEnd); got != tt.want {
			t.Errorf("TimerInterval(%v, %v) = %v, want %v", tt.left, tt.nearEnd, got, tt.want)
		}
	}
}

func TestGraceDependsOnReasonAndTimeLeft(t *testing.T) {
	const ms = time.Millisecond
	timing := Timing{Lease: 5000 * ms, Soft: 1500 * ms, Kill: 1000 * ms, Grace: 500 * ms}
	for name, tt := range map[string]struct {
		reason  Reason
		age     time.Duration // time since the renewal
		hooks   bool
		forever bool
		want    time.Duration
	}{
		"graceful: as requested":          {reason: Stop, age: 3000 * ms, want: 10000 * ms},
		"deadline: until the kill time":   {reason: Expired, age: 3500 * ms, want: 500 * ms},
		"deadline: the hooks get half":    {reason: Expired, age: 3500 * ms, hooks: true, want: 250 * ms},
		"deadline, seen late":             {reason: Expired, age: 3900 * ms, want: 100 * ms},
		"deadline, seen late, with hooks": {reason: Expired, age: 3900 * ms, hooks: true, want: 0},
		"deadline, seen after expiry":     {reason: Expired, age: 9000 * ms, want: 0},
		"node died":                       {reason: NodeDied, age: 500 * ms, hooks: true, want: 500 * ms},
		"node died near the end":          {reason: NodeDied, age: 3700 * ms, want: 300 * ms},
		"aborted":                         {reason: Abort, age: 500 * ms, want: 500 * ms},
		"no lease: node died":             {reason: NodeDied, forever: true, hooks: true, want: 500 * ms},
		"no lease: planned":               {reason: Stop, forever: true, want: 10000 * ms},
	} {
		t.Run(name, func(t *testing.T) {
			d := Deadline{Timing: timing, Since: at(0), Forever: tt.forever}
			if got := Grace(tt.reason, d, at(tt.age), 10000*ms, tt.hooks); got != tt.want {
				t.Errorf("Grace(%v) = %v, want %v", tt.reason, got, tt.want)
			}
		})
	}
}
