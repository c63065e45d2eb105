package legion

import "cmp"

// DaemonHealth is the combined health of the daemons that a lord runs in one epoch. It is that of the worst daemon.
type DaemonHealth uint8

// Daemon health, from best to worst. The values are sent in announcements and must not change.
const (
	// DaemonsHealthy means that every daemon is running and passes its health check, or that there are no daemons.
	DaemonsHealthy DaemonHealth = 0
	// DaemonsStarting means that a daemon is not healthy yet, or is being restarted. It does not affect the election.
	// With a Reason, it means that a daemon stays down without failing, or runs again after failing but has not proved
	// stable yet. [View.Unhealthy] reports both.
	DaemonsStarting DaemonHealth = 1
	// DaemonsFailed means that a daemon is in a crash loop, or was healthy and then failed its check. The lord is held
	// down, and hands over as soon as a better member exists, unless it has a role check.
	DaemonsFailed DaemonHealth = 2
)

// Health is a node's report on its own ability to be lord of one legion. The zero value is healthy.
type Health struct {
	CheckFailing bool         // a legion-check of this machine is failing
	LinkFailing  bool         // one of those is the check of a floating address's interface
	Required     Verdict      // of the checks with required=yes
	HasRoleCheck bool         // the member has a check with role=yes, which counts in none of the fields above
	Role         Verdict      // of those checks
	Daemons      DaemonHealth // ignored unless this node is lord
	Reason       string       // what is wrong, in one line for the log and status; announcements carry the first 120 bytes

	// Recovering means that the daemons that are not healthy have no check, and are running again after a crash loop. It
	// affects only IsHealthyLord, and is not announced.
	Recovering bool
}

// verdict returns whether the checks allow the member to be lord.
func (h Health) verdict() Verdict { return max(h.Required, h.Role) }

// health returns this node's current health report. epoch is 0 if the node is not lord.
func (l *Legion) health(epoch uint64) Health {
	var h Health
	if l.deps.Health != nil {
		h = l.deps.Health(epoch)
	}

	switch {
	case epoch == 0:
		h.Daemons = DaemonsHealthy
	case h.Daemons != DaemonsFailed && l.inCrashLoop(epoch):
		h.Recovering = h.Daemons == DaemonsHealthy
		h.Daemons = DaemonsFailed
		h.Reason = cmp.Or(h.Reason, crashLoopFailure)
	}
	return h
}

// IsHealthyLord reports whether this node is lord at this moment and all its daemons are healthy or recovering.
func (l *Legion) IsHealthyLord() bool {
	_, epoch, ok := l.Lordship()
	if !ok {
		return false
	}
	h := l.health(epoch)
	return h.Daemons == DaemonsHealthy || h.Recovering
}

// WouldFailOver reports whether this node, as lord, would hand over to a better member if its daemons failed now.
func (v *View) WouldFailOver() bool { return v.wouldFailOver }

// Unhealthy returns why the lord's service is unhealthy, or "" if it is healthy, still starting, or there is no lord.
// Every member reports the same, because the lord announces its health.
func (v *View) Unhealthy() string {
	m, ok := v.Member(v.Lord)
	explained := m.Health.Daemons == DaemonsStarting && m.Health.Reason != ""
	failing := m.Health.CheckFailing || m.Health.Role == Failed || m.Health.Daemons == DaemonsFailed
	if !ok || !m.live() || (!failing && !explained) {
		return ""
	}
	if m.Health.Reason == "" {
		return "the lord is unhealthy"
	}
	return m.Health.Reason
}
