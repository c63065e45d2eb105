package node

import (
	"context"
	"slices"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/node/upgrade"
)

// restartRequests carries the names of the daemons that must be restarted across a reload. The new binary restarts
// them, so that each is restarted once, with the new configuration.
type restartRequests struct{ n *Node }

func (r restartRequests) resume(h *upgrade.Handoff) error {
	if h == nil {
		return nil
	}

	n := r.n
	if n.supervisor != nil {
		n.supervisor.RequestRestart(h.RestartDaemons...)
	}

	for _, g := range n.guardians.all() {
		if n.legion(g.Legion()) == nil || slices.Contains(n.upgrader.changedLegions, g.Legion()) {
			continue // the epoch is ending
		}
		for _, d := range g.Status() {
			if !slices.Contains(h.RestartDaemons, d.Name) {
				continue
			}
			n.log.Info("restarting daemon", "daemon", d.Name, "legion", d.Legion)
			if err := g.Restart(d.Name); err != nil {
				n.log.Error("failed to restart daemon", "daemon", d.Name, "legion", d.Legion, "err", err)
			}
		}
	}
	return nil
}

func (r restartRequests) export(h *upgrade.Handoff) error {
	h.RestartDaemons = r.n.upgrader.restart
	if r.n.supervisor != nil {
		h.RestartDaemons = slices.Concat(h.RestartDaemons, r.n.supervisor.PendingRestarts())
	}
	return nil
}

// hasLegionSmartDaemon reports whether a legion has a daemon that daemonizes itself and writes a pidfile.
func (n *Node) hasLegionSmartDaemon() bool {
	return slices.ContainsFunc(n.cfg.Daemons, func(d daemons.Daemon) bool { return d.Legion != "" && d.Pidfile != "" })
}

// watchStrays looks for copies of the legions' smart daemons that run on this node while it is not lord.
func (n *Node) watchStrays(ctx context.Context, ready func()) error {
	role := func(name string) daemons.LegionRole {
		v := n.legion(name).View()
		switch _, external := v.ExternalLord(); {
		case slices.ContainsFunc(n.guardians.all(), func(g *daemons.Guardian) bool { return g.Legion() == name }):
			return daemons.LordIsLocal
		case !external && (v.Lord == "" || v.Lord == n.id.ID):
			return daemons.LordIsUnknown
		}
		return daemons.LordIsRemote
	}
	return daemons.StrayWatcher{Daemons: n.cfg.Daemons, Role: role, Log: n.log}.Run(ctx, ready)
}
