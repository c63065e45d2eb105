package node

import (
	"log/slog"
	"slices"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/health"
	"github.com/cohortd/cohort/internal/host"
)

// healthService connects the health monitor to the daemons and the legions, and carries its state across an upgrade.
type healthService struct {
	n       *Node
	monitor *health.Monitor
}

func (s *healthService) open() {
	n := s.n
	// Checks get their own runner, because an upgrade must stop them and because their output is logged only on failure.
	runner := daemons.NewJobRunner(daemons.Spec{
		Node:        n.cfg.Node,
		Incarnation: n.id.Incarnation(),
		StateDir:    n.guardianDir(),
		WorkDir:     n.deps.Process.WorkDir(),
		Timing:      daemons.Timing{StopGrace: health.CommandStopGrace},
	}, n.deps.Binary, nil, slog.New(slog.DiscardHandler))

	previous, _ := host.State(n.host, "health", func() *health.Snapshot { return s.monitor.Snapshot() })
	previous.Forget(n.upgrader.changedDaemons)
	watched := n.cfg.Daemons
	if n.deps.WorkloadStarter != nil { // a substitute for the guardians reports no daemons
		watched = nil
	}

	s.monitor = health.NewMonitor(watched, slices.Concat(n.cfg.HealthChecks, n.cfg.LinkChecks()), previous, health.Deps{
		Probe: health.Prober{RunJob: runner.Run}.Probe, Daemons: n.allDaemons, Restart: s.restart, Serving: n.daemonServing,
		WouldFailOver: func(name string) bool { return n.legion(name).View().WouldFailOver() },
		Paused:        func(name string) bool { return n.legion(name).Maintenance().Paused },
		Publish:       n.host.Publish,
		Log:           n.log.With("component", "health"),
	})
}

// restart restarts a daemon, unless its epoch has ended.
func (s *healthService) restart(d daemons.Status) error {
	if d.Legion == "" {
		return s.n.supervisor.Restart(d.Name)
	}
	for _, g := range s.n.guardians.all() {
		if g.Legion() == d.Legion && g.Epoch() == d.Epoch {
			return g.Restart(d.Name)
		}
	}
	return nil
}
