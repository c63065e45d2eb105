package membersvc

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
)

// Register adds what the service offers to h.
func (s *Service) Register(h *host.Host) {
	s.registerPeerMethods(h)
	const (
		admin    = host.ScopeAdmin
		local    = host.ScopeLocal
		handover = api.HandoverTimeout
	)
	stopTime := func(r *host.Request) time.Duration { // of the node in the path, or else of this one
		ctx, cancel := context.WithTimeout(r.Context(), api.DefaultTimeout)
		defer cancel()
		status, _ := s.Status(ctx, cmp.Or(r.Name(), h.ID())) // the handler reports a node that does not respond
		return status.LongestStop
	}
	reload := func(upgrade bool) func(*host.Request) (any, error) {
		return func(r *host.Request) (any, error) {
			checkOnly, err := r.Flag("check")
			if err != nil {
				return nil, err
			}
			return s.Reload(r.Context(), r.Name(), ReloadRequest{upgrade, checkOnly})
		}
	}
	h.AddRoutes([]host.Route{
		{
			Pattern:  "POST /v1/members/{name}/drain",
			Scope:    admin,
			Timeout:  handover,
			StopTime: stopTime,
			Handle: DrainHandler(func(r *host.Request, on, force bool) error {
				return s.Drain(r.Context(), r.Name(), on, force)
			}),
		},
		{Pattern: "POST /v1/members/{name}/forget", Scope: admin, Handle: func(r *host.Request) (any, error) {
			return api.ForgetResponse{Node: r.Name()}, s.Forget(r.Context(), r.Name())
		}},
		{
			Pattern:  "POST /v1/leave",
			Scope:    admin,
			Timeout:  handover,
			StopTime: stopTime,
			Handle:   func(r *host.Request) (any, error) { return s.Leave(r.Context()) },
		},
		{
			Pattern: "GET /v1/members/{name}/status",
			Scope:   local,
			Handle:  func(r *host.Request) (any, error) { return s.Status(r.Context(), r.Name()) },
		},
		{Pattern: "POST /v1/members/{name}/reload", Scope: local, Timeout: handover, StopTime: stopTime, Handle: reload(false)},
		{Pattern: "POST /v1/members/{name}/upgrade", Scope: local, Timeout: handover, StopTime: stopTime, Handle: reload(true)},
	})
	h.AddStatus(func(status *api.Status) {
		for _, m := range h.Members() {
			status.Members = append(status.Members, api.Member{
				Name: m.Name, ID: m.ID, Address: m.Addr, Alive: m.Alive, Self: m.Self, Role: m.Role(), Incarnation: uint32(m.Incarnation >> 32),
			})
		}
		slices.SortStableFunc(status.Members, func(a, b api.Member) int { return cmp.Compare(a.Name, b.Name) })
	})
}

// DrainHandler returns the handler of a drain request, with its parameters off and force.
func DrainHandler(drain func(r *host.Request, on, force bool) error) host.Handler {
	return func(r *host.Request) (any, error) {
		off, offErr := r.Flag("off")
		force, forceErr := r.Flag("force")
		if err := cmp.Or(offErr, forceErr); err != nil {
			return nil, err
		}
		return api.DrainResponse{Draining: !off}, drain(r, !off, force)
	}
}
