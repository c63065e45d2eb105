package apiserver

import (
	"log/slog"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

// wrongTokenWarnInterval is the minimum time between two warnings, because any client can cause one.
const wrongTokenWarnInterval = time.Minute

// Stats holds the counters of a network listener.
type Stats struct {
	WrongTokens uint64 // requests with a token that is not configured
}

// TokenMonitor counts and logs requests with a wrong token. It is safe for concurrent use.
type TokenMonitor struct {
	log      *slog.Logger
	wrong    atomic.Uint64
	warnings clock.Throttle
}

// NewTokenMonitor returns a TokenMonitor that writes its warnings to log.
func NewTokenMonitor(log *slog.Logger) *TokenMonitor { return &TokenMonitor{log: log} }

// Stats returns the current counts.
func (m *TokenMonitor) Stats() Stats { return Stats{WrongTokens: m.wrong.Load()} }

// recordWrong counts a request. It logs nothing about the token, which may be a mistyped or foreign secret.
func (m *TokenMonitor) recordWrong(r *http.Request) {
	total := m.wrong.Add(1)
	if m.warnings.Allow(wrongTokenWarnInterval) {
		m.log.Warn("API request has a wrong token", "caller", r.RemoteAddr, "total", total)
	}
}
