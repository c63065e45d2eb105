package gateway

import "github.com/cohortd/cohort/internal/host"

// Register adds what the handlers offer to the host, and restores the subscriptions of the previous binary.
func (h *Handlers) Register(to *host.Host) {
	if servers, ok := host.State(to, "subscriptions", h.Subscribers); ok {
		h.RestoreSubscribers(servers)
	}
}
