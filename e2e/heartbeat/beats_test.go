package heartbeat

import (
	"path/filepath"
	"testing"
	"time"
)

func at(epoch uint64, pid int, kind string, first, last int) Span {
	return Span{Epoch: epoch, PID: pid, Kind: kind, First: time.Duration(first) * time.Millisecond, Last: time.Duration(last) * time.Millisecond}
}

func TestWhatIsNoticed(t *testing.T) {
	for name, tt := range map[string]struct {
		spans     []Span
		acting    time.Duration // worst overlap of what was done
		living    time.Duration // worst overlap of who lived
		copies    int
		backwards int
	}{
		"nothing":         {},
		"one epoch":       {spans: []Span{at(1, 10, "a", 0, 9), at(1, 11, "b", 2, 5)}},
		"one after other": {spans: []Span{at(1, 10, "a", 0, 9), at(2, 11, "a", 10, 20)}},
		"two at once":     {spans: []Span{at(1, 10, "a", 0, 15), at(2, 11, "a", 10, 20)}, acting: 5 * time.Millisecond, living: 5 * time.Millisecond},
		"one inside another": {
			spans: []Span{at(1, 10, "a", 0, 100), at(2, 11, "a", 10, 20)}, acting: 10 * time.Millisecond, living: 10 * time.Millisecond,
		},
		"an old one behind two new": {
			spans:  []Span{at(1, 10, "a", 0, 100), at(2, 11, "a", 10, 90), at(3, 12, "a", 95, 120)},
			acting: 80 * time.Millisecond, living: 80 * time.Millisecond,
		},
		"another kind counts": {spans: []Span{at(1, 10, "a", 0, 15), at(2, 11, "b", 10, 20)}, acting: 5 * time.Millisecond, living: 5 * time.Millisecond},
		"stood still meanwhile": {
			spans: []Span{at(1, 10, "a", 0, 9), at(2, 11, "a", 10, 20), at(1, 10, "a", 18, 19)}, acting: time.Millisecond, living: 9 * time.Millisecond,
		},
		"stood still and did nothing after": {
			spans: []Span{at(1, 10, "a", 0, 9), at(2, 11, "a", 10, 20), at(1, 10, "a", 30, 31)}, living: 10 * time.Millisecond,
		},
		"two copies":               {spans: []Span{at(1, 10, "a", 0, 9), at(1, 11, "a", 9, 20)}, copies: 1},
		"restarted":                {spans: []Span{at(1, 10, "a", 0, 9), at(1, 11, "a", 10, 20)}},
		"many are meant":           {spans: []Span{at(1, 10, "+a", 0, 9), at(1, 11, "+a", 5, 20)}},
		"an epoch comes back":      {spans: []Span{at(2, 10, "a", 0, 9), at(1, 11, "a", 10, 20)}, backwards: 1},
		"pid is somebody else now": {spans: []Span{at(1, 10, "a", 0, 9), {Epoch: 2, PID: 10, Start: 5, Kind: "a", First: 20e6, Last: 30e6}}},
	} {
		t.Run(name, func(t *testing.T) {
			if got := Longest(Overlaps(tt.spans)).Length(); got != tt.acting {
				t.Errorf("overlap of beats %v, want %v", got, tt.acting)
			}
			if got := Longest(Overlaps(Lives(tt.spans))).Length(); got != tt.living {
				t.Errorf("overlap of lives %v, want %v", got, tt.living)
			}
			if got := Copies(tt.spans); len(got) != tt.copies {
				t.Errorf("copies %v, want %d", got, tt.copies)
			}
			if got := Backwards(tt.spans); len(got) != tt.backwards {
				t.Errorf("backwards %v, want %d", got, tt.backwards)
			}
		})
	}
}

// Two spans that share one moment overlap, although for no time at all.
func TestOneMomentIsEnough(t *testing.T) {
	if got := Overlaps([]Span{at(1, 10, "a", 0, 10), at(2, 11, "a", 10, 20)}); len(got) != 1 {
		t.Errorf("Overlaps = %v, want one", got)
	}
}

func TestBoard(t *testing.T) {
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
	p, err := other.Begin(7, "kind")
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
	if start, err := StartOf(got[0].PID); err != nil || start != got[0].Start {
		t.Errorf("the process is %d of %d (%v), on the board it is of %d", got[0].PID, start, err, got[0].Start)
	}
	p.last -= 2 * pause // as if it had stood still
	if err := p.Beat(); err != nil {
		t.Fatal(err)
	}
	if got := b.Spans(); len(got) != 2 || len(Lives(got)) != 1 {
		t.Errorf("after a pause %d stretches of %d lives, want 2 of 1", len(got), len(Lives(got)))
	}
	if got := b.Since(1); len(got) != 1 {
		t.Errorf("Since(1) = %+v, want the second", got)
	}
}
