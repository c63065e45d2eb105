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
			checkOnly, checkErr := r.Flag("check")
			force, forceErr := r.Flag("force")
			lameDuck, lameDuckErr := ParseLameDuck(r)
			if err := cmp.Or(checkErr, forceErr, lameDuckErr); err != nil {
				return nil, err
			}
			return s.Reload(r.Context(), r.Name(), ReloadRequest{Upgrade: upgrade, CheckOnly: checkOnly, Force: force, LameDuck: lameDuck})
		}
	}

	h.AddRoutes([]host.Route{
		{
			Pattern:  "POST /v1/members/{name}/drain",
			Scope:    admin,
			Timeout:  handover,
			StopTime: DrainTime(stopTime),
			Handle: DrainHandler(func(r *host.Request, on bool, o api.DrainOptions) (api.DrainResponse, error) {
				return s.Drain(r.Context(), r.Name(), on, o)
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
		{Pattern: "POST /v1/members/{name}/reload", Scope: local, Timeout: handover, StopTime: UpgradeTime(stopTime), Handle: reload(false)},
		{Pattern: "POST /v1/members/{name}/upgrade", Scope: local, Timeout: handover, StopTime: UpgradeTime(stopTime), Handle: reload(true)},
	})

	h.AddStatus(func(status *api.Status) {
		members := h.Members()
		slices.SortFunc(members, host.CompareMembers)
		for _, m := range members {
			status.Members = append(status.Members, api.Member{
				Name: m.Name, ID: m.ID, Address: m.Addr, Alive: m.Alive, Self: m.Self, Role: m.Role(), Incarnation: uint32(m.Incarnation >> 32),
			})
		}
	})
}

// DrainHandler returns the handler of a drain request, with its parameters off, force and wait.
func DrainHandler(drain func(r *host.Request, on bool, o api.DrainOptions) (api.DrainResponse, error)) host.Handler {
	return func(r *host.Request) (any, error) {
		off, offErr := r.Flag("off")
		force, forceErr := r.Flag("force")
		wait, waitErr := parseDrainWait(r)
		if err := cmp.Or(offErr, forceErr, waitErr); err != nil {
			return nil, err
		}
		return drain(r, !off, api.DrainOptions{Force: force, Wait: wait})
	}
}

// DrainTime returns the host.Route.StopTime of a drain request, which adds the longest wait to stopTime.
func DrainTime(stopTime func(*host.Request) time.Duration) func(*host.Request) time.Duration {
	return func(r *host.Request) time.Duration {
		wait, _ := parseDrainWait(r) // the handler reports the error
		return cmp.Or(wait, api.DrainJobWait) + stopTime(r)
	}
}

// UpgradeTime returns the host.Route.StopTime of a reload or an upgrade. After its parameter lame_duck, the node waits for
// the requests in flight, and then for programs that are stopping. stopTime, which includes reload-mercy, bounds each of these waits.
func UpgradeTime(stopTime func(*host.Request) time.Duration) func(*host.Request) time.Duration {
	return func(r *host.Request) time.Duration {
		lameDuck, _ := ParseLameDuck(r) // the handler reports the error
		return lameDuck + 2*stopTime(r)
	}
}

// ParseLameDuck returns the parameter lame_duck of a reload or an upgrade, or 0 if it is absent.
func ParseLameDuck(r *host.Request) (time.Duration, error) {
	return parseDuration(r, "lame_duck", api.MaxLameDuck)
}

// parseDrainWait returns the parameter wait as an api.DrainOptions.Wait, which is 0 only if the parameter is absent.
func parseDrainWait(r *host.Request) (time.Duration, error) {
	if r.Query("wait") == "" {
		return 0, nil
	}

	wait, err := parseDuration(r, "wait", api.MaxDrainWait)
	return max(wait, api.NoDrainWait), err
}

func parseDuration(r *host.Request, name string, limit time.Duration) (time.Duration, error) {
	d, err := time.ParseDuration(cmp.Or(r.Query(name), "0"))
	if err != nil || d < 0 || d > limit {
		return 0, api.Errorf(api.BadRequest, "%s must be a duration from 0 to %dh, such as 10m", name, limit/time.Hour)
	}
	return d, nil
}
