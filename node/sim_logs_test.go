// Simulation harness: captured logs, alarms and events.

package node

import (
	"bytes"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/telemetry/alarm"
)

// alarmLog captures the log output of the nodes.
type alarmLog struct {
	mu sync.Mutex
	b  strings.Builder
}

func (l *alarmLog) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

// alarms returns the lines that the log alarms of node have written, as "alarm kind text".
func (l *alarmLog) alarms(node string) (lines []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for line := range strings.Lines(l.b.String()) {
		if _, text, ok := strings.Cut(line, "msg=alarm node="+node+" component=alarms alarm="); ok {
			lines = append(lines, strings.TrimSpace(text))
		}
	}
	return lines
}

// withAlarm adds an alarm that writes to the log.
func withAlarm(t *testing.T, c *config.Config, name, kinds string) {
	t.Helper()
	s, err := alarm.Parse(name + " log")
	if err == nil {
		s.Events, err = alarm.ParseKinds(kinds)
	}
	if err != nil {
		t.Fatal(err)
	}
	c.Alarm.Alarms = append(c.Alarm.Alarms, s)
}

// wantAlarms checks that each text occurs in exactly one alarm of node.
func (l *alarmLog) wantAlarms(t *testing.T, node string, want ...string) {
	t.Helper()
	got := strings.Join(l.alarms(node), "\n")
	for _, w := range want {
		if n := strings.Count(got, w); n != 1 {
			t.Errorf("%d alarms of %s contain %q, want 1:\n%s", n, node, w, got)
		}
	}
}

// wantOnce checks that each text occurs in exactly one alarm of all the given nodes.
func (l *alarmLog) wantOnce(t *testing.T, nodes []*simMachine, want ...string) {
	t.Helper()
	var got string
	for _, b := range nodes {
		got += strings.Join(l.alarms(b.name), "\n") + "\n"
	}
	for _, w := range want {
		if n := strings.Count(got, w); n != 1 {
			t.Errorf("%d alarms contain %q, want 1:\n%s", n, w, got)
		}
	}
}

// startAlarmedVoters starts three voters and waits until they publish problems. Every machine has an alarm for errors,
// and only the voters are in its cluster-join.
func startAlarmedVoters(w *simCluster) (*logBuffer, []*simMachine) {
	log := new(logBuffer)
	w.log = slog.New(slog.NewTextHandler(log, nil))
	w.rules = func(c *config.Config) {
		withAlarm(w.t, c, "ops", "errors")
		c.Raft.ReapAfter = 40 * time.Second
		c.Cluster.Join = []string{"10.0.0.1:7400", "10.0.0.2:7400", "10.0.0.3:7400"}
	}

	voters := w.startReady(3, withDisk)
	time.Sleep(10 * time.Second)
	log.take()
	return log, voters
}

func (m *simMachine) events() api.EventList {
	return m.running().events.List(m.w.t.Context(), api.EventsRequest{})
}

// eventsOf returns the events of the given kinds.
func (m *simMachine) eventsOf(kinds ...string) []api.Event {
	return slices.DeleteFunc(m.events().Events, func(e api.Event) bool { return !slices.Contains(kinds, e.Kind) })
}

// wantEvents checks the events of the given kinds, after those in flight have had time to commit.
func (m *simMachine) wantEvents(kinds string, want ...string) {
	m.w.t.Helper()
	time.Sleep(time.Second)
	var got []string
	for _, e := range m.eventsOf(strings.Fields(kinds)...) {
		got = append(got, strings.Join(strings.Fields(fmt.Sprint(e.Kind, " ", e.OldLord, " ", e.Node, " ", e.Cause)), " "))
	}
	if !slices.Equal(got, want) {
		m.w.t.Fatalf("%s has the events\n%s\nwant\n%s", m.name, strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// errorLog collects the errors that the nodes log.
type errorLog struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (c *simCluster) recordErrors() *errorLog {
	l := &errorLog{}
	if !*logs {
		c.log = slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelError}))
	}
	return l
}

func (l *errorLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *errorLog) want(t *testing.T, phrases ...string) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, phrase := range phrases {
		if !*logs && !strings.Contains(l.text.String(), phrase) {
			t.Errorf("no error %q in the log:\n%s", phrase, &l.text)
		}
	}
}

// logBuffer captures log output. It is safe for concurrent use.
type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// take returns the captured output and clears it.
func (l *logBuffer) take() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer l.text.Reset()
	return l.text.String()
}
