package cachesvc

import (
	"context"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
)

// upgradePollInterval is how often a cache whose policy is postponed checks whether all nodes have been upgraded.
const upgradePollInterval = 2 * time.Second

// SetOutdated sets the function that returns the name of a node whose version lacks cache.Policy, or "". While there is
// such a node, replicated caches are defined without their policy. Call it before Run.
func (c *Service) SetOutdated(outdated func() string) { c.outdated = outdated }

// defineReplicated commits the definitions of the replicated caches among specs. It returns those whose policy is
// postponed because of an outdated node.
func (c *Service) defineReplicated(ctx context.Context, specs []cache.Spec) (postponed []cache.Spec) {
	for _, s := range specs {
		for !s.NodeLocal && ctx.Err() == nil {
			outdated, err := c.define(ctx, s)
			if err != nil {
				pause(ctx)
				continue
			}
			if outdated != "" {
				c.log.Warn("math_initial and purge_lru have no effect until every node is upgraded", "cache", s.Name, "outdated_node", outdated)
				postponed = append(postponed, s)
			}
			break
		}
	}
	return postponed
}

// define makes one attempt to commit the definition of a cache. If it had to omit the policy, it returns the name of the
// node that could not have applied it.
func (c *Service) define(ctx context.Context, s cache.Spec) (outdated string, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	if s.Policy != (cache.Policy{}) {
		// A node that has just started knows no other node's version. It does once it can reach a quorum.
		if _, err := c.group.Read(ctx, cache.List(), true); err != nil {
			return "", err
		}
		if outdated = c.outdated(); outdated != "" {
			s.Policy = cache.Policy{}
		}
	}
	r, err := c.group.Do(ctx, cache.Define(s))
	switch {
	case err != nil:
	case r.Code != op.OK:
		c.log.Error("failed to create cache", "cache", s.Name, "reason", r.Code)
	case s.PurgeLRU:
		c.hits[s.Name].enabled.Store(true)
	}
	return outdated, err
}

// defineAfterUpgrade commits the postponed definitions as soon as no node is outdated, or returns when ctx is done.
func (c *Service) defineAfterUpgrade(ctx context.Context, postponed []cache.Spec) {
	for len(postponed) > 0 {
		select {
		case <-time.After(upgradePollInterval):
		case <-ctx.Done():
			return
		}
		if c.outdated() == "" {
			postponed = c.defineReplicated(ctx, postponed)
		}
	}
}
