package clusterhealth

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/host/hosttest"
	"github.com/cohortd/cohort/internal/testenv/memnet"
)

// runMonitor runs the Monitor of n1, which is the only voter, until the end of the test. The peer n2 is a client
// that sends no reports.
func runMonitor(t *testing.T, withPeer bool, setUp func(*Monitor)) (m *Monitor, sent *atomic.Int64) {
	sent = new(atomic.Int64)
	nodes := hosttest.New("id1")
	if withPeer {
		nodes = hosttest.New("id1", "id2")
		nodes[1].Name, nodes[1].Meta.Client = "n2", true
	}

	nodes[0].Name, nodes[0].Intercept = "n1", func(string, func()) { sent.Add(1) }
	nodes[0].SetGroups(hosttest.Voters{"id1"}, hosttest.Voters{"id1"})
	m = NewMonitor(Deps{
		Host:   nodes[0].Host,
		Clock:  memnet.NewClock(1, 0),
		Wall:   time.Now,
		Report: func() Report { return *healthyNodes(1)[0].report }, Waiting: func() string { return "" },
		Draining: func() bool { return false }, Stopping: func() bool { return false }, Publish: func(host.Event) {},
		Joining:   func() bool { return false },
		HasLeader: func() bool { return true },
		Linked:    func(string, uint64) bool { return true },
	}, nil)

	setUp(m)
	var wg sync.WaitGroup
	wg.Go(func() { _ = m.Run(t.Context(), func() {}) })
	t.Cleanup(wg.Wait)
	return m, sent
}

func TestMonitorSendsAndExpectsReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, sent := runMonitor(t, true, func(*Monitor) {})
		time.Sleep(time.Minute)
		if got, want := brief(m.Current()), "healthy 0"; got != want || len(m.Notices()) != 1 {
			t.Errorf("within the grace period, health is %s with the notices %v, want %s and one notice", got, m.Notices(), want)
		}

		time.Sleep(2 * silentAfter)
		if got, want := brief(m.Current()), "degraded 0, node-not-reporting n2"; got != want || sent.Load() == 0 {
			t.Errorf("sent %d reports, health is %s, want %s", sent.Load(), got, want)
		}
	})
}

func TestMonitorKeepsNoStateOfDepartedClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _ := runMonitor(t, false, func(*Monitor) {})
		for i := range 500 {
			_, _ = m.receiveReport(t.Context(), fmt.Sprint("client", i), Report{})
			time.Sleep(100 * time.Millisecond)
		}
		synctest.Sleep(2 * silentAfter)

		if len(m.peers) > 0 || len(m.clocks.peers) > 0 {
			t.Errorf("%d reports and %d clocks remain", len(m.peers), len(m.clocks.peers))
		}
	})
}

func TestMonitorAnnouncesLastingProblemOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var present atomic.Bool
		changes := make(chan bool, 10)
		m, _ := runMonitor(t, false, func(m *Monitor) {
			m.deps.Publish = func(e host.Event) { changes <- e.Kind == ProblemDetected }
			m.deps.Host.AddProblems(func() []host.Problem {
				if present.Load() {
					return []host.Problem{{Kind: DiskSlow}}
				}
				return nil
			})
		})

		time.Sleep(startupQuiet + reportInterval/2)
		for i, step := range []struct {
			present bool
			lasts   time.Duration
			want    []bool
		}{
			{true, time.Second, nil},
			{false, time.Minute, nil},
			{true, time.Minute, []bool{true}},
			{false, time.Second, nil},
			{true, time.Minute, nil},
			{false, time.Minute, []bool{false}},
		} {
			present.Store(step.present)
			if h := m.Current(); (h.State == api.Degraded) != step.present {
				t.Errorf("step %d: health is %s", i, brief(h))
			}

			time.Sleep(step.lasts)
			var got []bool
			for len(changes) > 0 {
				got = append(got, <-changes)
			}
			if !slices.Equal(got, step.want) {
				t.Errorf("step %d: changes = %v, want %v", i, got, step.want)
			}
		}
	})
}

// blockedLog is a log on a stalled disk.
type blockedLog struct{ ctx func() context.Context }

func (l blockedLog) Write(b []byte) (int, error) {
	<-l.ctx().Done()
	return len(b), nil
}

func TestMonitorKeepsReportingWhileLogIsBlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, sent := runMonitor(t, true, func(m *Monitor) {
			m.deps.Publish = host.LogEvents(slog.New(slog.NewTextHandler(blockedLog{t.Context}, nil)))
		})
		time.Sleep(2 * time.Minute)
		if h := m.Current(); h.State != api.Degraded || sent.Load() < 120 {
			t.Errorf("sent %d reports in two minutes with health %s, want 120 and a problem", sent.Load(), brief(h))
		}
	})
}
