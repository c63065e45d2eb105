package heartbeat

import (
	"path/filepath"
	"testing"
	"time"
)

func span(epoch uint64, pid int, kind string, first, last int) Span {
	return Span{Epoch: epoch, PID: pid, Kind: kind, First: time.Duration(first) * time.Millisecond, Last: time.Duration(last) * time.Millisecond}
}

func TestSpanAnalysisFindsViolations(t *testing.T) {
	for name, tt := range map[string]struct {
		spans     []Span
		active    time.Duration // longest overlap of heartbeats
		alive     time.Duration // longest overlap of lifetimes
		copies    int
		backwards int
	}{
		"nothing":            {},
		"one epoch":          {spans: []Span{span(1, 10, "a", 0, 9), span(1, 11, "b", 2, 5)}},
		"sequential epochs":  {spans: []Span{span(1, 10, "a", 0, 9), span(2, 11, "a", 10, 20)}},
		"overlapping epochs": {spans: []Span{span(1, 10, "a", 0, 15), span(2, 11, "a", 10, 20)}, active: 5 * time.Millisecond, alive: 5 * time.Millisecond},
		"nested epochs": {
			spans: []Span{span(1, 10, "a", 0, 100), span(2, 11, "a", 10, 20)}, active: 10 * time.Millisecond, alive: 10 * time.Millisecond,
		},
		"old epoch overlaps two newer ones": {
			spans:  []Span{span(1, 10, "a", 0, 100), span(2, 11, "a", 10, 90), span(3, 12, "a", 95, 120)},
			active: 80 * time.Millisecond, alive: 80 * time.Millisecond,
		},
		"overlap across kinds": {spans: []Span{span(1, 10, "a", 0, 15), span(2, 11, "b", 10, 20)}, active: 5 * time.Millisecond, alive: 5 * time.Millisecond},
		"paused and resumed during the next epoch": {
			spans: []Span{span(1, 10, "a", 0, 9), span(2, 11, "a", 10, 20), span(1, 10, "a", 18, 19)}, active: time.Millisecond, alive: 9 * time.Millisecond,
		},
		"paused and resumed after the next epoch": {
			spans: []Span{span(1, 10, "a", 0, 9), span(2, 11, "a", 10, 20), span(1, 10, "a", 30, 31)}, alive: 10 * time.Millisecond,
		},
		"two copies":              {spans: []Span{span(1, 10, "a", 0, 9), span(1, 11, "a", 9, 20)}, copies: 1},
		"restarted":               {spans: []Span{span(1, 10, "a", 0, 9), span(1, 11, "a", 10, 20)}},
		"kind that allows copies": {spans: []Span{span(1, 10, "+a", 0, 9), span(1, 11, "+a", 5, 20)}},
		"older epoch returns":     {spans: []Span{span(2, 10, "a", 0, 9), span(1, 11, "a", 10, 20)}, backwards: 1},
		"reused pid":              {spans: []Span{span(1, 10, "a", 0, 9), {Epoch: 2, PID: 10, Start: 5, Kind: "a", First: 20e6, Last: 30e6}}},
	} {
		t.Run(name, func(t *testing.T) {
			if got := Longest(Overlaps(tt.spans)).Length(); got != tt.active {
				t.Errorf("heartbeat overlap = %v, want %v", got, tt.active)
			}
			if got := Longest(Overlaps(Lifetimes(tt.spans))).Length(); got != tt.alive {
				t.Errorf("lifetime overlap = %v, want %v", got, tt.alive)
			}
			if got := Duplicates(tt.spans); len(got) != tt.copies {
				t.Errorf("Duplicates = %v, want %d", got, tt.copies)
			}
			if got := EpochRegressions(tt.spans); len(got) != tt.backwards {
				t.Errorf("EpochRegressions = %v, want %d", got, tt.backwards)
			}
		})
	}
}

// Two spans that share a single instant overlap, even though the overlap has zero length.
func TestOverlapsIncludesSharedInstant(t *testing.T) {
	if got := Overlaps([]Span{span(1, 10, "a", 0, 10), span(2, 11, "a", 10, 20)}); len(got) != 1 {
		t.Errorf("Overlaps = %v, want one", got)
	}
}

func TestBoardRecordsSpansAndPauses(t *testing.T) {
	path := filepath.Join(t.TempDir(), "board")
	b, err := Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()

	other, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()

	p, err := other.NewRecorder(7, "kind")
	if err != nil {
		t.Fatal(err)
	}

	before := Now()
	for range 2 {
		if err := p.Beat(); err != nil {
			t.Fatal(err)
		}
	}

	got := b.Spans()
	if len(got) != 1 || got[0].Epoch != 7 || got[0].Kind != "kind" || got[0].First < before || got[0].Last < got[0].First {
		t.Fatalf("Spans = %+v, want one of epoch 7 from %v on", got, before)
	}
	if start, err := StartTime(got[0].PID); err != nil || start != got[0].Start {
		t.Errorf("pid %d has start time %d (%v), but the board records %d", got[0].PID, start, err, got[0].Start)
	}

	p.last -= 2 * pauseThreshold // simulate a pause
	if err := p.Beat(); err != nil {
		t.Fatal(err)
	}
	if got := b.Spans(); len(got) != 2 || len(Lifetimes(got)) != 1 {
		t.Errorf("after a pause: %d spans and %d lifetimes, want 2 and 1", len(got), len(Lifetimes(got)))
	}
	if got := b.Since(1); len(got) != 1 {
		t.Errorf("Since(1) = %+v, want the second", got)
	}
}
