package daemonsvc

import (
	"strconv"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
)

// Register adds what the service offers to h.
func (s *Service) Register(h *host.Host) {
	s.registerPeerMethods(h)
	stopTime := func(*host.Request) time.Duration { // the nodes restart their copies one at a time
		return h.Status().LongestStop * time.Duration(len(h.Members()))
	}
	h.AddRoutes([]host.Route{
		{Pattern: "GET /v1/daemons", Scope: host.ScopeRead, Handle: s.handleList},
		{Pattern: "GET /v1/daemons/{name}/logs", Scope: host.ScopeAdmin, Handle: s.handleLogs},
		{
			Pattern:  "POST /v1/daemons/{name}/restart",
			Scope:    host.ScopeAdmin,
			Timeout:  api.HandoverTimeout,
			StopTime: stopTime,
			Handle: func(r *host.Request) (any, error) {
				return s.Restart(r.Context(), r.Name(), r.Query("node"))
			},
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
