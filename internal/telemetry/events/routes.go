package events

import (
	"strconv"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
)

// Register adds what the service offers to h.
func (s *Service) Register(h *host.Host) {
	h.AddRoutes([]host.Route{{Pattern: "GET /v1/events", Scope: host.ScopeRead, Handle: s.handleList}})
}

func (s *Service) handleList(r *host.Request) (_ any, err error) {
	var req api.EventsRequest
	if text := r.Query("since"); text != "" {
		req.Since, err = api.ParseSince(text, time.Now())
		if err != nil {
			return nil, api.Errorf(api.BadRequest, "since: %v", err)
		}
	}

	if text := r.Query("after"); text != "" {
		req.After, err = strconv.ParseUint(text, 10, 64)
		if err != nil {
			return nil, api.Errorf(api.BadRequest, "after: invalid sequence number %q", text)
		}
	}
	return s.List(r.Context(), req), nil
}
