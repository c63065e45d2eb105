package auth

import (
	"log/slog"
	"sync"
	"time"
)

// ServerHealth records whether an authentication server is up, as observed during logins. It logs state changes, not
// individual failures, and is safe for concurrent use. A backend exposes its servers by implementing
//
//	Servers() []*ServerHealth
type ServerHealth struct {
	Address string // as written in the rule

	mu      sync.Mutex
	log     *slog.Logger // nil disables logging
	failure error
	since   time.Time
}

// Fail marks the server as down and records the cause. Only the first of consecutive failures is logged.
func (h *ServerHealth) Fail(cause error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	first := h.failure == nil
	h.failure = cause
	if !first {
		return
	}
	h.since = time.Now()
	if h.log != nil {
		h.log.Warn("authentication server is down", "err", cause)
	}
}

// Recover marks the server as up.
func (h *ServerHealth) Recover() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.failure == nil {
		return
	}
	if h.log != nil {
		h.log.Info("authentication server recovered", "downtime", time.Since(h.since).Round(time.Millisecond))
	}
	h.failure = nil
	h.since = time.Now()
}

// Failure returns the error for which the server is marked down, or nil if it is considered up.
func (h *ServerHealth) Failure() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.failure
}

func (h *ServerHealth) setLogger(log *slog.Logger) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.log = log.With("server", h.Address)
}

// ServerStatus is a snapshot of the health of one authentication server.
type ServerStatus struct {
	Address string
	Failure error     // why the server is down; nil if it is up
	Since   time.Time // time of the last state change; zero if there has been none
}

// backendServers returns the health records of a backend's servers, or nil if it has none.
func backendServers(a Authenticator) []*ServerHealth {
	if b, ok := a.(interface{ Servers() []*ServerHealth }); ok {
		return b.Servers()
	}
	return nil
}

// mergeInto adds the status of h to all. Rules with the same Label may track the same server independently; the most
// recent state change wins.
func (h *ServerHealth) mergeInto(all []ServerStatus) []ServerStatus {
	h.mu.Lock()
	now := ServerStatus{h.Address, h.failure, h.since}
	h.mu.Unlock()
	for i, s := range all {
		if s.Address == now.Address {
			if now.Since.After(s.Since) {
				all[i] = now
			}
			return all
		}
	}
	return append(all, now)
}
