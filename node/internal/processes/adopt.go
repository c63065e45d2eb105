package processes

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/legion"
	"github.com/cohortd/cohort/legion/lease"
	"github.com/cohortd/cohort/node/upgrade"
)

// inheritance is what the previous binary left running.
type inheritance struct {
	resumed        bool // false on a cold start
	adopted        []adoptedWorkload
	changedLegions []string            // legions whose adopted epoch ends because its daemons or hooks were reconfigured
	changedDaemons []string            // daemons of no legion that were changed or removed in the configuration
	adoptedDaemons []*daemons.Guardian // guardians of daemons that belong to no legion
	adoptedJobs    []*daemons.Guardian // guardians of jobs that belong to no legion
	stoppingEpochs atomic.Int32        // adopted epochs of removed legions that are still stopping
	orphanPIDs     []int               // pids of inherited guardians that could not be adopted; they must be reaped
}

// adoptedWorkload is the running workload of one epoch, inherited from the previous binary.
type adoptedWorkload struct {
	lease.Workload
	legion string
	epoch  uint64
}

// Adopt attaches to the guardians in h. If it fails, or if the rest of h is unusable, the caller must call Abandon.
func (m *Manager) Adopt(h *upgrade.Handoff) error {
	if err := m.adoptGuardians(h); err != nil {
		return err
	}
	m.resumed = true
	m.stoppingEpochs.Store(int32(len(m.removedLegions())))
	return nil
}

// adoptGuardians attaches to all guardians in h, and checks that legion guardians and active epochs correspond one to
// one.
func (m *Manager) adoptGuardians(h *upgrade.Handoff) error {
	want := map[string]uint64{}
	for name, l := range h.Legions {
		if l.Epoch != 0 {
			want[name] = l.Epoch
		}
	}

	for i := range h.Guardians {
		if w, name, epoch, err := m.starter.Adopt(h.Guardians[i].Take()); err != nil {
			return err
		} else if name != "" {
			m.adopted = append(m.adopted, adoptedWorkload{w, name, epoch})
			if want[name] != epoch {
				return fmt.Errorf("guardian runs epoch %d of legion %s, but the handoff records epoch %d", epoch, name, want[name])
			}
			delete(want, name)
		}
	}

	if len(want) > 0 {
		return fmt.Errorf("handoff has no guardian for legions %v", slices.Sorted(maps.Keys(want)))
	}
	return m.adoptJobs(h)
}

// adoptJobs attaches to the guardians of running jobs that belong to no legion.
func (m *Manager) adoptJobs(h *upgrade.Handoff) error {
	for i := range h.Jobs {
		g, err := daemons.Adopt(h.Jobs[i].Take(), m.deps.Binary, m.deps.Log)
		if err != nil {
			return fmt.Errorf("adopt running job: %w", err)
		}
		m.adoptedJobs = append(m.adoptedJobs, g)
	}
	return nil
}

// Abandon closes the control sockets of all guardians adopted so far. They then treat the node as dead and stop
// their daemons.
func (m *Manager) Abandon() {
	var all []*daemons.Handoff
	for _, w := range m.adopted {
		if handoff, err := m.starter.Leave(w.legion, w.epoch); err == nil {
			all = append(all, handoff)
		}
	}

	for _, own := range slices.Concat(m.adoptedDaemons, m.adoptedJobs) {
		if handoff, err := own.Detach(); err == nil {
			all = append(all, handoff)
		}
	}

	for _, handoff := range all {
		if handoff.Control != nil {
			handoff.Control.Close()
		}
	}

	m.inheritance = inheritance{orphanPIDs: daemons.InheritedChildren()}
}

// adoptedFor returns the inherited workload of the named legion, or nil.
func (m *Manager) adoptedFor(name string) lease.Workload {
	for _, w := range m.adopted {
		if w.legion == name {
			return w.Workload
		}
	}
	return nil
}

// legionGuardians returns the guardians of the inherited epochs, including those that have exited.
func (m *Manager) legionGuardians() (all []*daemons.Guardian) {
	for _, w := range m.adopted {
		if g, ok := w.Workload.(guardianWorkload); ok {
			all = append(all, g.Guardian)
		}
	}
	return all
}

// endsEpoch reports whether epoch was inherited, and ends because its legion was reconfigured or removed.
func (m *Manager) endsEpoch(epoch uint64) bool {
	return slices.ContainsFunc(m.adopted, func(w adoptedWorkload) bool {
		return w.epoch == epoch && (slices.Contains(m.changedLegions, w.legion) || !m.hasLegion(w.legion))
	})
}

// Changes describes what the new configuration does to the adopted processes.
type Changes struct {
	Legions       []string            // their epoch ends, because their daemons or hooks were reconfigured
	Daemons       []string            // daemons of no legion that were changed or removed
	StoppedJobs   map[string][]string // by legion
	Kept, Removed int                 // adopted epochs whose legion is still configured, or is not
}

// Changes returns the effects of the reload or upgrade that started this binary.
func (m *Manager) Changes() Changes {
	removed := len(m.removedLegions())
	return Changes{Legions: m.changedLegions, Daemons: m.changedDaemons, StoppedJobs: m.stoppedJobs(), Kept: len(m.adopted) - removed, Removed: removed}
}

// stoppedJobs returns the names of the jobs that stop because a reload ends their epoch, by legion.
func (m *Manager) stoppedJobs() map[string][]string {
	jobs := map[string][]string{}
	for _, g := range m.legionGuardians() {
		if names := g.StoppedJobs(); len(names) > 0 && m.endsEpoch(g.Epoch()) {
			jobs[g.Legion()] = names
		}
	}
	return jobs
}

// removedLegions returns the inherited workloads of legions that are no longer configured.
func (m *Manager) removedLegions() []adoptedWorkload {
	return slices.DeleteFunc(slices.Clone(m.adopted), func(w adoptedWorkload) bool { return m.hasLegion(w.legion) })
}

// StopRemovedLegions gracefully stops the workloads of removed legions and releases their leases. The leases are no
// longer renewed, so their deadlines bound the time this takes.
func (m *Manager) StopRemovedLegions(ctx context.Context, ready func()) error {
	ready()
	all := m.removedLegions()
	for _, w := range all {
		m.deps.Log.Info("legion removed from configuration; stopping its daemons", "legion", w.legion, "epoch", w.epoch)
		w.Stop(0)
	}

	for _, w := range all {
		<-w.Down()
		if w.Outcome().Undone {
			m.deps.ReleaseLease(ctx, w.legion, w.epoch)
		}
		m.stoppingEpochs.Add(-1)
	}
	<-ctx.Done()
	return nil
}

// StoppingReason describes the daemons that an earlier reload or the sweep is still stopping, or returns "" if there are
// none.
func (m *Manager) StoppingReason() string {
	switch sweeper := m.sweeper.Load(); {
	case sweeper != nil && !sweeper.Finished(): // the next binary would not continue the sweep
		return "processes of the previous run are still stopping"
	case m.stoppingEpochs.Load() > 0:
		return "daemons of a removed legion are still stopping"
	case m.supervisor != nil && m.supervisor.Stopping():
		return "restarted, removed or reconfigured daemons are still stopping"
	}
	return ""
}

// RestartAdopted restarts the named daemons after a reload, so that each is restarted once, with the new configuration.
func (m *Manager) RestartAdopted(names []string) {
	if m.supervisor != nil {
		m.supervisor.RequestRestart(names...)
	}

	for _, g := range m.guardians.all() {
		if !m.hasLegion(g.Legion()) || slices.Contains(m.changedLegions, g.Legion()) {
			continue // the epoch is ending
		}
		for _, d := range g.Status() {
			if !slices.Contains(names, d.Name) {
				continue
			}
			m.deps.Log.Info("restarting daemon", "daemon", d.Name, "legion", d.Legion)
			if err := g.Restart(d.Name); err != nil {
				m.deps.Log.Error("failed to restart daemon", "daemon", d.Name, "legion", d.Legion, "err", err)
			}
		}
	}
}

func (m *Manager) hasLegion(name string) bool {
	return slices.ContainsFunc(m.cfg.Legions, func(l legion.Config) bool { return l.Name == name })
}
