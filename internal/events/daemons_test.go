package events

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/history"
)

func TestCrashLoopIsSummarizedWithoutLosingCounts(t *testing.T) {
	var w daemonWatcher
	var all []history.Event
	now := time.Unix(1e9, 0)
	for i := 1; i <= 150; i++ {
		now = now.Add(time.Second)
		all = append(all, w.observe(now, []Daemon{{Name: "web", Epoch: 7, Failures: i, LastExit: "exit status 3", Unhealthy: i > 5}}, false)...)
	}
	all = append(all, w.observe(now, nil, false)...) // the epoch has ended
	var got []string
	for _, e := range all {
		got = append(got, fmt.Sprint(e.Kind, " ", e.Count, " ", e.Detail))
	}
	want := []string{"daemon-failed 1 exit status 3", "daemon-unhealthy 0 ", "daemon-failed 60 exit status 3", "daemon-failed 60 exit status 3", "daemon-failed 29 exit status 3"}
	if !slices.Equal(got, want) {
		t.Errorf("events = %q, want %q", got, want)
	}
}

func TestOnlyPlainExitReasonsAreRecorded(t *testing.T) {
	for exit, want := range map[string]string{
		"signal: killed":                        "signal: killed",
		"exec serve --token=hunter2: not found": "see the node's log",
		"exit status 1\nhunter2":                "see the node's log",
	} {
		if got := new(daemonWatcher).observe(time.Unix(1e9, 0), []Daemon{{Name: "web", Failures: 1, LastExit: exit}}, false); got[0].Detail != want {
			t.Errorf("detail for %q = %q, want %q", exit, got[0].Detail, want)
		}
	}
}

func TestReloadDoesNotRepeatUnhealthyDaemon(t *testing.T) {
	w := daemonWatcher{resumed: true}
	if got := w.observe(time.Unix(1e9, 0), []Daemon{{Name: "web", Unhealthy: true}}, false); len(got) != 0 {
		t.Errorf("events = %+v, want none", got)
	}
}

func TestFullQueueDropsDaemonEventsFirst(t *testing.T) {
	var s Service
	s.Record(history.Event{Kind: history.Drain})
	for range 2 * maxQueue {
		s.Record(history.Event{Kind: history.DaemonFailed, Daemon: "web"})
	}
	if q := s.Queued(); len(q) != maxQueue || q[0].Kind != history.Drain {
		t.Errorf("the queue has %d events and starts with %s, want %d and the drain", len(q), q[0].Kind, maxQueue)
	}
}
