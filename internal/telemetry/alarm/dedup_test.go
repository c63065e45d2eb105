package alarm

import (
	"fmt"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/telemetry/alarm/report"
)

func TestDeduplicatorSummarizesDuplicates(t *testing.T) {
	const freq = 3 * time.Second
	start := time.Unix(1000, 0)
	at := func(seconds int) time.Time { return start.Add(time.Duration(seconds) * time.Second) }
	a, b := report.Event{Kind: "a"}, report.Event{Kind: "b"}

	g := newDeduplicator(freq)
	for i, tt := range []struct {
		at   int
		e    report.Event
		want admission
	}{{0, a, admitted}, {0, a, duplicate}, {1, b, admitted}, {2, a, duplicate}, {2, a, duplicate}} {
		if got := g.admit(at(tt.at), tt.e); got != tt.want {
			t.Errorf("%d: admit(%q) = %v, want %v", i, tt.e.Kind, got, tt.want)
		}
	}

	if summaries, next := g.dueSummaries(at(2), false); len(summaries) != 0 || next != time.Second {
		t.Errorf("due after 2 s = %v, %v, want nothing for another second", summaries, next)
	}
	if summaries, next := g.dueSummaries(at(3), false); len(summaries) != 1 || summaries[0].Kind != "a" || summaries[0].Repeated != 3 || next != time.Second {
		t.Errorf("due after 3 s = %+v, %v, want a 3 times, and b a second later", summaries, next)
	}
	if summaries, _ := g.dueSummaries(at(4), false); len(summaries) != 0 || len(g.series) != 1 {
		t.Errorf("due after 4 s = %v, with %d series tracked; want b forgotten", summaries, len(g.series))
	}
	if got := g.admit(at(8), a); got != duplicate {
		t.Errorf("a after 8 s = %v, want it counted during the doubled interval", got)
	}
	if summaries, _ := g.dueSummaries(at(8), true); len(summaries) != 1 || summaries[0].Repeated != 1 {
		t.Errorf("all summaries = %+v, want a once more", summaries)
	}
}

// Distinct events are admitted in a burst and then at one per freq. The number of tracked series is bounded.
func TestDeduplicatorLimitsRateAndMemory(t *testing.T) {
	g := newDeduplicator(time.Second)
	now := time.Unix(1000, 0)
	passed := 0
	for i := range 100_000 {
		if g.admit(now, report.Event{Kind: fmt.Sprint(i)}) == admitted {
			passed++
		}
		if now = now.Add(time.Millisecond); i%1000 == 0 {
			g.dueSummaries(now, false)
		}
	}

	if want := burst + 100; passed < want-2 || passed > want+2 {
		t.Errorf("%d passed in 100 s, want %d", passed, want)
	}
	for i := range 10 * maxSeries { // dueSummaries is never called, so no series expires
		g.admit(now.Add(time.Duration(i)*time.Minute), report.Event{Kind: fmt.Sprint("later", i)})
	}

	if len(g.series) > maxSeries {
		t.Errorf("%d series are tracked, want at most %d", len(g.series), maxSeries)
	}
}

// A flood of client-triggered events leaves budget and queue capacity for other events.
func TestClientEventsDoNotStarveOthers(t *testing.T) {
	lost := report.Event{Kind: "no-quorum", Text: "quorum lost"}
	for name, event := range map[string]func(n int) report.Event{
		"requests": func(n int) report.Event {
			return report.Event{Kind: "rule", Text: fmt.Sprint("at host ", n), Request: &report.Request{}}
		},
		"log lines": func(n int) report.Event { return report.Event{Kind: "log", Text: fmt.Sprint("GET /", n)} },
	} {
		g, now := newDeduplicator(3*time.Second), time.Unix(1000, 0)
		for n := range 1000 {
			g.admit(now, event(n))
		}
		if got := g.admit(now, lost); got != admitted {
			t.Errorf("after 1000 %s at once admit(%q) = %v, want %v", name, lost.Kind, got, admitted)
		}

		for n := range 1000 { // slowly, so that only maxSeries limits them
			g.admit(now.Add(time.Duration(n)*time.Minute), event(n))
		}
		if got := g.admit(now.Add(time.Hour), report.Event{Kind: UpstreamDown}); got != admitted || g.clients.tracked != maxSeries {
			t.Errorf("after 1000 %s in turn admit(%q) = %v, want %v, with %d series tracked", name, UpstreamDown, got, admitted, g.clients.tracked)
		}

		for range 2 { // the first call only emits the summaries of series with duplicates
			g.dueSummaries(now, true)
		}
		if g.clients.tracked != 0 || g.others.tracked != 0 {
			t.Errorf("%d and %d series are still tracked after the final summaries", g.clients.tracked, g.others.tracked)
		}

		a := &alarm{queue: make(chan queuedEvent, maxQueued)}
		for n := range 1000 {
			a.enqueue(queuedEvent{Event: event(n)})
		}
		if a.enqueue(queuedEvent{Event: lost}); a.dropped.Load() != 1000-maxQueued/2 {
			t.Errorf("%d events were dropped after 1000 %s, want %d", a.dropped.Load(), name, 1000-maxQueued/2)
		}
	}
}
