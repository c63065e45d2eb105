package auth

import (
	"log/slog"
	"sync"
	"time"
)

// ServerHealth is what logins have shown of one server. The log is told when that changes, and not at each login. A back
// end that has servers gives them by a method
//
//	Servers() []*Health
type ServerHealth struct {
	Address string // as the rule has it

	mu      sync.Mutex
	log     *slog.Logger // nil: nobody is told
	failure error
	since   time.Time
}

// Fail says that the server is down, and why; or that it still is.
func (h *ServerHealth) Fail(cause error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	first := h.failure == nil
	if h.failure = cause; !first {
		return
	}
	h.since = time.Now()
	if h.log != nil {
		h.log.Warn("a login server is down", "why", cause)
	}
}

// Recover says that the server answers.
func (h *ServerHealth) Recover() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.failure == nil {
		return
	}
	if h.log != nil {
		h.log.Info("a login server is back", "after", time.Since(h.since).Round(time.Millisecond))
	}
	h.failure, h.since = nil, time.Now()
}

// Failure is why the server is down; nil: as far as logins have shown it is not.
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

// Server is one server of the rules with a Label, now.
type Server struct {
	Address string
	Failure error     // why it is down; nil: it is not
	Since   time.Time // when that changed; zero: not since the start
}

// backendServers are those of a back end.
func backendServers(a Authenticator) []*ServerHealth {
	if b, ok := a.(interface{ Servers() []*ServerHealth }); ok {
		return b.Servers()
	}
	return nil
}

// mergeInto adds h, or what it knows better: rules with the same Label may have the same server, each with its own logins.
func (h *ServerHealth) mergeInto(all []Server) []Server {
	h.mu.Lock()
	now := Server{h.Address, h.failure, h.since}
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
