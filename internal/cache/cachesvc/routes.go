package cachesvc

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"syscall"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/internal/host"
)

// Register adds the cache operations of the admin API and the sizes of the caches to h. appUser is the user of daemons-uid, or
// nil. On the app socket, it may use every operation on the configured caches.
func (svc *Service) Register(h *host.Host, appUser *syscall.Credential) {
	handle := func(r *host.Request, req api.CacheRequest) (any, error) { return svc.handleOperation(r, req, appUser) }
	h.AddRoutes([]host.Route{{
		Pattern: "POST /v1/cache", Scope: host.ScopeUse, Gated: true, MaxBody: host.BulkBody, Handle: host.WithBody(handle),
	}})
	h.AddStatus(svc.fillStatus)
}

// fillStatus adds the size of each cache, and a notice for each one that has reached a bound that the operator did not
// choose. Both come from the replica, so a voter also reports a cache that only clients configure and write.
func (svc *Service) fillStatus(s *api.Status) {
	scopes := svc.Infos()
	infos := slices.SortedFunc(maps.Keys(scopes), func(a, b cache.Info) int { return cmp.Compare(a.Spec.Name, b.Spec.Name) })

	s.Caches = []api.Cache{}
	for _, i := range infos {
		s.Caches = append(s.Caches, api.Cache{
			Name:     i.Spec.Name,
			Scope:    scopes[i],
			Items:    i.Items,
			MaxItems: i.Spec.Items,
			Bytes:    i.Bytes,
			MaxBytes: i.Spec.ByteLimit(),
		})
		if i.Spec.MaxBytes == 0 && i.AtByteLimit() {
			s.Notices = append(s.Notices, defaultMaxBytesNotice(i.Spec))
		}
	}
}

func defaultMaxBytesNotice(s cache.Spec) api.Notice {
	effect := "rejects writes that do not fit"
	if s.PurgeLRU {
		effect = "evicts items to make space"
	}
	return api.Notice{Kind: "cache-default-maxbytes", Message: fmt.Sprintf(
		"cache %s has reached the default bound of %d MiB and %s; set maxbytes= in its cache2 option to change or confirm the bound",
		s.Name, cache.DefaultMaxBytes>>20, effect)}
}

func (svc *Service) handleOperation(r *host.Request, req api.CacheRequest, appUser *syscall.Credential) (any, error) {
	hasAppPeer := r.Scope == host.ScopeApp && r.Peer != syscall.Ucred{}
	if hasAppPeer && appUser != nil && r.Peer.Uid == appUser.Uid {
		if _, name, configured := svc.find(req.Cache); !configured { // Do would clear the cache of another node
			return nil, notConfiguredError(name)
		}
		return svc.Do(r.Context(), req)
	}

	if !slices.Contains([]string{"inc", "dec", "mul", "div"}, req.Verb) {
		if err := r.Scope.Authorize(host.ScopeAdmin, "a cache operation other than inc, dec, mul and div"); err != nil {
			return nil, err
		}
	}
	return svc.Do(r.Context(), req)
}
