package node

import (
	"slices"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/health"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/legion"
)

// openHealth connects the health monitor to the daemons and the legions.
func (n *Node) openHealth() {
	previous, _ := host.State(n.host, "health", func() *health.Snapshot { return n.health.Snapshot() })
	previous.Forget(n.processes.Changes().Daemons)
	watched := n.cfg.Daemons
	if n.deps.WorkloadStarter != nil { // a substitute for the guardians reports no daemons
		watched = nil
	}

	probe := n.deps.Probe
	if probe == nil {
		probe = health.Prober{RunJob: n.processes.Checks().Run}.Probe
	}

	n.health = health.NewMonitor(watched, slices.Concat(n.cfg.ResolvedChecks(), n.cfg.LinkChecks()), previous, health.Deps{
		Probe: probe, Daemons: n.processes.Daemons, Restart: n.processes.RestartUnhealthy,
		WorkDir:       n.deps.Process.WorkDir(),
		Serving:       n.daemonServing,
		WouldFailOver: func(name string) bool { return n.legion(name).View().WouldFailOver() },
		Paused:        func(name string) bool { return n.legion(name).Maintenance().Paused },
		Publish:       n.host.Publish,
		Log:           n.log.With("component", "health"),
	})
}

// isDaemonFailing reports whether a legion's daemon is unhealthy, or a legion-check of its legion fails on this node.
func (n *Node) isDaemonFailing(d daemons.Status) bool {
	machine := n.health.Legion(d.Legion, d.Epoch)
	if machine.CheckFailing || machine.Role.Verdict == legion.Failed {
		return true
	}
	return n.health.Daemon(d.Name, d.Epoch).State == health.Unhealthy
}
