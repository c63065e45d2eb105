package cachesvc

import (
	"context"

	"github.com/cohortd/cohort/cachefsm/op"
)

// MemcachedStore returns the Store for a memcached listener on the named replicated cache. Its operations are counted in
// the cache's Usage.
func (svc *Service) MemcachedStore(name string) Store { return memcachedStore{svc, name} }

type memcachedStore struct {
	service *Service
	name    string
}

func (s memcachedStore) Do(ctx context.Context, o []byte) (op.Result, error) {
	r, err := s.service.write(ctx, s.service.group, s.name, o)
	return r, apiError(err)
}

func (s memcachedStore) Read(ctx context.Context, o []byte, linearizable bool) (op.Result, error) {
	r, err := s.service.read(ctx, s.service.group, s.name, o, linearizable)
	return r, apiError(err)
}
