package limiter

import (
	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
)

// Register adds what the limiter offers to h.
func (l *Limiter) Register(h *host.Host) {
	h.AddRoutes(l.routes())
	h.AddStatus(func(s *api.Status) { s.Limits = l.limitStatus() })

	l.registerPeerMethods(h)

	// Counters and metrics.

	if len(l.limits) > 0 {
		h.Stream("limiter", l.resume, l.export)
	}
}
