package daemonsvc

import (
	"cmp"
	"io"
	"strconv"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/health"
	"github.com/cohortd/cohort/internal/host"
)

// maxRestartTime limits a request for a restart. It can be generous, because each step has a limit of its own.
const maxRestartTime = 24 * time.Hour

// Register adds what the service offers to h.
func (s *Service) Register(h *host.Host) {
	s.registerPeerMethods(h)
	h.Subscribe(func(e host.Event) {
		if e.Kind == health.DaemonKilled {
			s.killed.Store(e.Daemon, true)
		}
	})

	h.AddRoutes([]host.Route{
		{Pattern: "GET /v1/daemons", Scope: host.ScopeRead, Handle: s.handleList},
		{Pattern: "GET /v1/daemons/{name}/logs", Scope: host.ScopeAdmin, Handle: s.handleLogs},
		{
			Pattern:  "POST /v1/daemons/{name}/restart",
			Scope:    host.ScopeAdmin,
			StopTime: func(*host.Request) time.Duration { return maxRestartTime },
			Gated:    true, // the restart must withdraw its announcement while the node still reaches its peers
			Handle:   s.handleRestart,
		},
	})
	h.AddStatus(func(status *api.Status) { status.Daemons = append([]api.Daemon{}, s.Node.Daemons()...) })
}

func (s *Service) handleList(r *host.Request) (any, error) {
	list := s.List(r.Context())
	list.Daemons = r.Redact(api.Status{Daemons: list.Daemons}).Daemons
	return list, nil
}

func (s *Service) handleLogs(r *host.Request) (any, error) {
	req := api.DaemonLogsRequest{Name: r.Name(), Node: r.Query("node"), Lines: api.DefaultLogLines, Cursor: r.Query("cursor")}
	if text := r.Query("n"); text != "" {
		var err error
		req.Lines, err = strconv.Atoi(text)
		if err != nil || req.Lines < 0 {
			return nil, api.Errorf(api.BadRequest, "invalid number of lines %q: must be 0 or more", text)
		}
	}
	return s.Logs(r.Context(), req)
}

func (s *Service) handleRestart(r *host.Request) (any, error) {
	text := cmp.Or(r.Query("settle"), api.DefaultSettle.String())
	settle, err := time.ParseDuration(text)
	if err != nil || settle < 0 || settle >= maxRestartTime {
		return nil, api.Errorf(api.BadRequest, "invalid settle time %q: must be 0, or a duration of less than a day, such as 10s", text)
	}

	_, _ = io.Copy(io.Discard, r.Body) // net/http detects a disconnect only after the body
	return s.Restart(r.Context(), r.Name(), r.Query("node"), settle, int(r.Peer.Pid))
}
