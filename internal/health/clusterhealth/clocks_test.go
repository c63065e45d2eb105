package clusterhealth

import (
	"testing"
	"time"
)

func TestPeerClockUsesLeastDelayedRecentReport(t *testing.T) {
	const offset = 1000 * time.Hour
	var p peerClock
	report := func(sent, received int, step time.Duration) {
		boot := time.Duration(sent) * time.Second
		p.add(Timestamp{Wall: offset + boot + step, Boot: boot}, time.Duration(received)*time.Second)
	}
	want := func(when string, skew time.Duration) {
		t.Helper()
		if got := p.offset() - offset; got != skew {
			t.Fatalf("%s: estimated skew %v, want %v", when, got, skew)
		}
	}

	report(0, 0, 0)
	for sent := 1; sent < 60; sent++ {
		report(sent, 70, 0)
		want("while queued reports arrive", 0)
	}
	for sent := 70; sent < 75; sent++ {
		report(sent, sent+8, 0)
		want("while reports are slow", 0)
	}

	report(90, 90, time.Hour)
	want("after a step forward", time.Hour)
	report(91, 91, 0)
	want("after a step back", 0)

	for sent := 92; sent < 92+clockSamples; sent++ {
		report(sent, sent+30, 0)
	}
	want("after a pause of both of the sender's clocks", -30*time.Second)
}

func TestJudgeClocks(t *testing.T) {
	type offsets = []time.Duration
	const s, h = time.Second, time.Hour
	none := clockVerdict{}
	at := func(calendar time.Duration) clockVerdict { return clockVerdict{calendar: calendar, confirmed: true} }
	for name, c := range map[string]struct {
		in             clockInput
		previous, want clockVerdict
	}{
		"at the bound":            {clockInput{5 * s, 3, offsets{5 * s, 0, 0}, nil}, at(0), clockVerdict{5 * s, 5 * s, true}},
		"beyond the bound":        {clockInput{6 * s, 3, offsets{6 * s, 0, 0}, nil}, at(s), clockVerdict{6 * s, s, true}},
		"wrong at the start":      {clockInput{h, 3, offsets{h, 0, s}, nil}, none, clockVerdict{h - s, s, true}},
		"the others are set":      {clockInput{0, 3, offsets{0, h, h}, nil}, at(0), clockVerdict{-h, h, true}},
		"wrong, one down":         {clockInput{h, 3, offsets{h, 0}, nil}, at(0), clockVerdict{h, 0, true}},
		"peer wrong, one down":    {clockInput{0, 3, offsets{0, -h}, nil}, at(0), at(0)},
		"both set, one down":      {clockInput{h, 3, offsets{h, h}, nil}, at(0), at(h)},
		"start, one down":         {clockInput{-h, 3, offsets{-h, 0}, offsets{0}}, none, clockVerdict{-h, 0, true}},
		"both start and disagree": {clockInput{h, 3, offsets{h, 0}, nil}, none, clockVerdict{h / 2, 0, false}},
		"two of four wrong":       {clockInput{h, 4, offsets{h, h, 0, 0}, nil}, at(0), clockVerdict{h, 0, true}},
		"two of five, one down":   {clockInput{h, 5, offsets{h, h, 0, 0}, nil}, at(0), clockVerdict{h, 0, true}},
		"isolated":                {clockInput{h, 3, offsets{h}, nil}, at(0), at(0)},
		"isolated at the start":   {clockInput{h, 3, offsets{h}, nil}, none, clockVerdict{0, h, false}},
		"one of two is set":       {clockInput{h, 2, offsets{h, 0}, offsets{0}}, at(0), clockVerdict{h, 0, true}},
		"both of two are set":     {clockInput{h, 2, offsets{h, h}, offsets{0}}, at(0), at(h)},
		"two have drifted apart":  {clockInput{h, 2, offsets{h, 0}, offsets{0}}, at(h), clockVerdict{h / 2, h, true}},
		"the only voter is set":   {clockInput{h, 1, offsets{h}, nil}, at(0), at(h)},
	} {
		if got := judgeClocks(c.in, c.previous); got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}
