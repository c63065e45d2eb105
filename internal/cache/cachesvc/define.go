package cachesvc

import (
	"context"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// defineReplicated commits the definitions of the replicated caches. It retries until ctx is done.
func (c *Service) defineReplicated(ctx context.Context) {
	for _, s := range c.specs {
		for !s.NodeLocal && ctx.Err() == nil && c.define(ctx, s) != nil {
			clock.Sleep(ctx, attemptInterval)
		}
	}
}

// define makes one attempt to commit the definition of a cache.
func (c *Service) define(ctx context.Context, s cache.Spec) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	r, err := c.group.Do(ctx, cache.Define(s))
	if err == nil && r.Code != op.OK {
		c.log.Error("failed to create cache", "cache", s.Name, "reason", r.Code)
	}
	return err
}
