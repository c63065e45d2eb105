package cachesvc

import (
	"cmp"
	"slices"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
)

// Register adds the cache operations of the admin API and the sizes of the caches to h.
func (svc *Service) Register(h *host.Host) {
	h.AddRoutes([]host.Route{{
		Pattern: "POST /v1/cache", Scope: host.ScopeUse, Gated: true, MaxBody: host.BulkBody, Handle: host.WithBody(svc.handleOperation),
	}})
	h.AddStatus(func(s *api.Status) {
		s.Caches = []api.Cache{}
		for i, scope := range svc.Infos() {
			s.Caches = append(s.Caches, api.Cache{Name: i.Spec.Name, Scope: scope, Items: i.Items, MaxItems: i.Spec.Items})
		}
		slices.SortFunc(s.Caches, func(a, b api.Cache) int { return cmp.Compare(a.Name, b.Name) })
	})
}

func (svc *Service) handleOperation(r *host.Request, req api.CacheRequest) (any, error) {
	if !slices.Contains([]string{"inc", "dec", "mul", "div"}, req.Verb) {
		if err := r.Scope.Authorize(host.ScopeAdmin, "a cache operation other than inc, dec, mul and div"); err != nil {
			return nil, err
		}
	}
	return svc.Do(r.Context(), req)
}
