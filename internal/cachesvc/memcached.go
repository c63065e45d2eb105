package cachesvc

import (
	"context"
	"fmt"

	"github.com/cohortd/cohort/cachefsm/op"
)

// MemcachedStore returns the Store for a memcached listener on the named replicated cache. Its operations are counted in
// the cache's Usage. outdated returns the name of a node whose version lacks the memcached operations, or "". Writes fail
// while there is one, because it would skip them and its replica would diverge.
func (c *Service) MemcachedStore(name string, outdated func() string) Store {
	return memcachedStore{c, name, outdated}
}

type memcachedStore struct {
	service  *Service
	name     string
	outdated func() string
}

func (s memcachedStore) Do(ctx context.Context, o []byte) (op.Result, error) {
	if node := s.outdated(); node != "" {
		return op.Result{}, fmt.Errorf("node %s runs a version without memcached support; writes are suspended until it is upgraded", node)
	}
	r, err := s.service.write(ctx, s.service.group, s.name, o)
	return r, apiError(err)
}

func (s memcachedStore) Read(ctx context.Context, o []byte, linearizable bool) (op.Result, error) {
	r, err := s.service.read(ctx, s.service.group, s.name, o, linearizable)
	return r, apiError(err)
}
