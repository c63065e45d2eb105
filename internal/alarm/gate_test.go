package alarm

import (
	"fmt"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/alarm/report"
)

func TestGate(t *testing.T) {
	const freq = 3 * time.Second
	began := time.Unix(1000, 0)
	at := func(seconds int) time.Time { return began.Add(time.Duration(seconds) * time.Second) }
	a, b := report.Event{Kind: "a"}, report.Event{Kind: "b"}

	g := newGate(freq)
	for i, tt := range []struct {
		at   int
		e    report.Event
		want admission
	}{{0, a, passes}, {0, a, counted}, {1, b, passes}, {2, a, counted}, {2, a, counted}} {
		if got := g.admit(at(tt.at), tt.e); got != tt.want {
			t.Errorf("%d: admit(%q) = %v, want %v", i, tt.e.Kind, got, tt.want)
		}
	}
	if sums, next := g.due(at(2), false); len(sums) != 0 || next != time.Second {
		t.Errorf("due after 2 s = %v, %v, want nothing for another second", sums, next)
	}
	if sums, next := g.due(at(3), false); len(sums) != 1 || sums[0].Kind != "a" || sums[0].Repeated != 3 || next != time.Second {
		t.Errorf("due after 3 s = %+v, %v, want a 3 times, and b a second later", sums, next)
	}
	if sums, _ := g.due(at(4), false); len(sums) != 0 || len(g.streaks) != 1 {
		t.Errorf("due after 4 s = %v, with %d series tracked; want b forgotten", sums, len(g.streaks))
	}
	if got := g.admit(at(8), a); got != counted {
		t.Errorf("a after 8 s = %v, want it counted during the doubled interval", got)
	}
	if sums, _ := g.due(at(8), true); len(sums) != 1 || sums[0].Repeated != 1 {
		t.Errorf("all summaries = %+v, want a once more", sums)
	}
}

// Distinct events are admitted in a burst and then at one per freq. The number of tracked series is bounded.
func TestGateIsBounded(t *testing.T) {
	g := newGate(time.Second)
	now := time.Unix(1000, 0)
	passed := 0
	for i := range 100_000 {
		if g.admit(now, report.Event{Kind: fmt.Sprint(i)}) == passes {
			passed++
		}
		if now = now.Add(time.Millisecond); i%1000 == 0 {
			g.due(now, false)
		}
	}
	if want := burst + 100; passed < want-2 || passed > want+2 {
		t.Errorf("%d passed in 100 s, want %d", passed, want)
	}
	for i := range 10 * mostStreaks { // dueSummaries is never called, so no series expires
		g.admit(now.Add(time.Duration(i)*time.Minute), report.Event{Kind: fmt.Sprint("later", i)})
	}
	if len(g.streaks) > mostStreaks {
		t.Errorf("%d series are tracked, want at most %d", len(g.streaks), mostStreaks)
	}
}

// A flood of client-triggered events leaves budget and queue capacity for other events.
func TestClientsDoNotDrownOthers(t *testing.T) {
	lost := report.Event{Kind: QuorumLost, Text: "quorum lost"}
	for name, event := range map[string]func(n int) report.Event{
		"requests": func(n int) report.Event {
			return report.Event{Kind: "rule", Text: fmt.Sprint("at host ", n), Request: &report.Request{}}
		},
		"log lines": func(n int) report.Event { return report.Event{Kind: "log", Text: fmt.Sprint("GET /", n)} },
	} {
		g, now := newGate(3*time.Second), time.Unix(1000, 0)
		for n := range 1000 {
			g.admit(now, event(n))
		}
		if got := g.admit(now, lost); got != passes {
			t.Errorf("after 1000 %s at once admit(%q) = %v, want %v", name, lost.Kind, got, passes)
		}
		for n := range 1000 { // slowly, so that only maxSeries limits them
			g.admit(now.Add(time.Duration(n)*time.Minute), event(n))
		}
		if got := g.admit(now.Add(time.Hour), report.Event{Kind: ServerDown}); got != passes || g.clients.held != mostStreaks {
			t.Errorf("after 1000 %s in turn admit(%q) = %v, want %v, with %d series tracked", name, ServerDown, got, passes, g.clients.held)
		}
		for range 2 { // the first call only emits the summaries of series with duplicates
			g.due(now, true)
		}
		if g.clients.held != 0 || g.others.held != 0 {
			t.Errorf("%d and %d series are still tracked after the final summaries", g.clients.held, g.others.held)
		}
		a := &alarm{queue: make(chan report.Event, mostWaiting)}
		for n := range 1000 {
			a.push(event(n))
		}
		if a.push(lost); a.dropped.Load() != 1000-mostWaiting/2 {
			t.Errorf("%d events were dropped after 1000 %s, want %d", a.dropped.Load(), name, 1000-mostWaiting/2)
		}
	}
}
