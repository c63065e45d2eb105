package clusterhealth

import (
	"slices"
	"testing"
	"time"
)

func TestDelayMeterDetectsOnlyLastingStarvation(t *testing.T) {
	for name, tt := range map[string]struct {
		millis []time.Duration
		want   bool
	}{
		"busy":               {slices.Repeat([]time.Duration{30, 90, 5, 250, 60}, 100), false},
		"one pause":          {[]time.Duration{60_000}, false},
		"a pause while busy": {[]time.Duration{120, 0, 150, 20_000, 200, 0, 110, 0}, false},
		"two pauses":         {[]time.Duration{6000, 0, 6000}, false},
		"a short overload":   {slices.Repeat([]time.Duration{300}, 6), false},
		"throttled":          {slices.Repeat([]time.Duration{200, 400, 0}, 10), true},
		"hardly runs":        {slices.Repeat([]time.Duration{7000}, 4), true},
	} {
		var meter delayMeter
		idle := make([]time.Duration, 150)
		got := false
		for _, delay := range slices.Concat(idle, tt.millis, idle) {
			if meter.add(delay*time.Millisecond) > 0 {
				got = true
			}
		}

		if got != tt.want || meter.reported != 0 {
			t.Errorf("%s: starved = %v with a final delay of %v, want %v and 0", name, got, meter.reported, tt.want)
		}
	}
}
