package limiter

import "github.com/cohortd/cohort/internal/host"

// Register adds what the limiter offers to h.
func (l *Limiter) Register(h *host.Host) {
	// API routes.

	// Peer RPCs.

	// Counters and metrics.

	// Handoff state.
}
