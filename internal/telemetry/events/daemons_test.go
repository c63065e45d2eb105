package events

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/history"
)

func TestCrashLoopIsSummarizedWithoutLosingCounts(t *testing.T) {
	s := summarizer{}
	var all []history.Event
	now := time.Unix(1e9, 0)
	for i := 1; i <= 150; i++ {
		now = now.Add(time.Second)
		s.add(history.Event{Time: now, Kind: history.DaemonExited, Daemon: "web", Epoch: 7, Detail: "exit status 3"})
		if i == 3 {
			s.add(history.Event{Time: now, Kind: history.DaemonCrashLoop, Daemon: "web", Epoch: 7})
		}
		all = append(all, s.take(now, false)...)
	}

	all = append(all, s.take(now, true)...)
	var got []string
	for _, e := range all {
		got = append(got, fmt.Sprint(e.Kind, " ", e.Count, " ", e.Detail))
	}

	want := []string{"daemon-exited 1 exit status 3", "daemon-crashloop 1 ", "daemon-exited 60 exit status 3", "daemon-exited 60 exit status 3", "daemon-exited 29 exit status 3"}
	if !slices.Equal(got, want) {
		t.Errorf("events = %q, want %q", got, want)
	}
}

func TestFullQueueDropsDaemonEventsFirst(t *testing.T) {
	var s Service
	s.enqueue(history.Event{Kind: history.Drain})
	for range 2 * maxQueue {
		s.enqueue(history.Event{Kind: history.DaemonExited, Daemon: "web"})
	}
	if q := s.Queued(); len(q) != maxQueue || q[0].Kind != history.Drain {
		t.Errorf("the queue has %d events and starts with %s, want %d and the drain", len(q), q[0].Kind, maxQueue)
	}
}
