package processes

import (
	"context"
	"errors"
	"slices"

	"github.com/cohortd/cohort/daemons"
)

func (m *Manager) openSupervisor() {
	hasOwn := slices.ContainsFunc(m.cfg.Daemons, func(d daemons.Daemon) bool { return d.Legion == "" })
	if !hasOwn && len(m.adoptedDaemons) == 0 {
		return
	}

	m.supervisor = daemons.NewSupervisor(m.cfg.Daemons, m.cfg.Node, m.incarnation, m.stateDir(), m.deps.Binary, m.deps.Log)
	m.supervisor.SetInherited(m.cfg.InheritedByDaemon)
	if m.resumed {
		m.changedDaemons = m.supervisor.Adopt(m.adoptedDaemons)
	}

	m.supervisor.OnOutput(m.deps.Output)
	m.supervisor.OnKill(m.deps.OnKill)
	m.supervisor.SetRestartWrapper(m.deps.WrapRestart)
	m.supervisor.OnRequiredExit(m.deps.OnRequiredExit)
}

// Supervisor returns the supervisor of the daemons that belong to no legion, or nil if there are none.
func (m *Manager) Supervisor() *daemons.Supervisor { return m.supervisor }

// ExpectExit calls [daemons.Supervisor.ExpectExit], if there are daemons that belong to no legion.
func (m *Manager) ExpectExit(pid int) {
	if m.supervisor != nil {
		m.supervisor.ExpectExit(pid)
	}
}

// Daemons returns the status of all daemons: those of the legions that this node is lord of, and those that belong
// to no legion.
func (m *Manager) Daemons() (all []daemons.Status) {
	for _, g := range m.guardians.all() {
		all = append(all, g.Status()...)
	}
	if m.supervisor != nil {
		all = append(all, m.supervisor.Status()...)
	}
	return all
}

// Restart restarts the named daemon. With drain, a daemon of no legion is restarted in the background, through WrapRestart.
func (m *Manager) Restart(name string, drain bool) error {
	for _, g := range m.guardians.all() {
		if err := g.Restart(name); !errors.Is(err, daemons.ErrUnknownDaemon) {
			return err
		}
	}

	if m.supervisor == nil {
		return daemons.ErrUnknownDaemon
	}
	if drain {
		m.supervisor.RequestRestart(name)
		return nil
	}
	return m.supervisor.Restart(name)
}

// RestartUnhealthy restarts a daemon that has failed its health check, unless its epoch has ended.
func (m *Manager) RestartUnhealthy(d daemons.Status) error {
	if d.Legion == "" {
		for _, g := range m.supervisor.Guardians() {
			g.MarkUrgent(d.Name)
		}
		return m.supervisor.Restart(d.Name)
	}
	for _, g := range m.guardians.all() {
		if g.Legion() == d.Legion && g.Epoch() == d.Epoch {
			g.MarkUrgent(d.Name)
			return g.Restart(d.Name)
		}
	}
	return nil
}

// HasLegionSmartDaemon reports whether a legion has a daemon that daemonizes itself and writes a pidfile.
func (m *Manager) HasLegionSmartDaemon() bool {
	return slices.ContainsFunc(m.cfg.Daemons, func(d daemons.Daemon) bool { return d.Legion != "" && d.Pidfile != "" })
}

// WatchStrays looks for copies of the legions' smart daemons that run on this node while it is not lord.
func (m *Manager) WatchStrays(ctx context.Context, ready func()) error {
	role := func(name string) daemons.LegionRole {
		v := m.deps.Legion(name).View()
		switch _, external := v.ExternalLord(); {
		case slices.ContainsFunc(m.guardians.all(), func(g *daemons.Guardian) bool { return g.Legion() == name }):
			return daemons.LordIsLocal
		case !external && (v.Lord == "" || v.Lord == v.Self):
			return daemons.LordIsUnknown
		}
		return daemons.LordIsRemote
	}
	return daemons.StrayWatcher{Daemons: m.cfg.Daemons, Role: role, Log: m.deps.Log}.Run(ctx, ready)
}
