package cachesvc

import (
	"context"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// defineReplicated commits the definitions of the replicated caches. It retries until ctx is done.
func (svc *Service) defineReplicated(ctx context.Context) {
	for _, s := range svc.specs {
		for !s.NodeLocal && ctx.Err() == nil && svc.define(ctx, s) != nil {
			clock.Sleep(ctx, attemptInterval)
		}
	}
}

// define makes one attempt to commit the definition of a cache.
func (svc *Service) define(ctx context.Context, s cache.Spec) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	r, err := svc.group.Do(ctx, cache.Define(s))
	if err == nil && r.Code != op.OK {
		svc.log.Error("failed to create cache", "cache", s.Name, "reason", r.Code)
	}
	return err
}
