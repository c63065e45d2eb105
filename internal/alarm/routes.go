package alarm

import (
	"errors"
	"strings"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/alarm/report"
	"github.com/cohortd/cohort/internal/host"
)

// Register adds what the alarms offer to h.
func (s *Manager) Register(h *host.Host) {
	h.AddRoutes([]host.Route{
		{Pattern: "POST /v1/alarms/{name}", Scope: host.ScopeAdmin, Handle: host.WithBody(s.handleRaise)},
		{Pattern: "POST /v1/alarms/{name}/test", Scope: host.ScopeAdmin, Timeout: api.TestTimeout, Handle: s.handleTest},
	})
	h.AddStatus(func(status *api.Status) {
		status.Alarms = []api.Alarm{}
		for _, a := range s.Status() {
			status.Alarms = append(status.Alarms, api.Alarm{
				Name: a.Name, Action: a.Action, Destination: a.Destination, Events: append([]string{}, a.Events...),
				Raised: a.Stats.Raised, Delivered: a.Stats.Delivered, Repeated: a.Stats.Repeated, Dropped: a.Stats.Dropped, Failed: a.Stats.Failed,
			})
		}
	})
}

func (s *Manager) handleRaise(r *host.Request, req api.AlarmRequest) (any, error) {
	if strings.TrimSpace(req.Text) == "" {
		return nil, api.Errorf(api.BadRequest, "the alarm text is empty")
	}
	return api.AlarmResponse{Alarm: r.Name()}, s.Raise(r.Name(), report.Event{Kind: "api", Text: req.Text})
}

func (s *Manager) handleTest(r *host.Request) (any, error) {
	err := s.Test(r.Context(), r.Name())
	if err != nil && !errors.Is(err, ErrUnknown) {
		err = api.Errorf(api.Failed, "alarm was not delivered: %v", err)
	}
	return api.AlarmResponse{Alarm: r.Name()}, err
}
