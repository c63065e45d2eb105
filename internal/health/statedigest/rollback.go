package statedigest

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/cachefsm"
)

const (
	controlGroup, cacheGroup = "control", "cache"

	rollbackInterval = 500 * time.Millisecond // between exchanges while a rollback is unresolved
)

// RecordRollback records r in every replica, and starts a comparison if it is new.
func (c *Checker) RecordRollback(r cachefsm.Rollback) (isNew bool) {
	for _, replica := range c.Replicas {
		isNew = replica.RecordRollback(r) || isNew
	}

	if isNew {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.peers = nil
		c.agreeing = ""
		select {
		case c.wake <- struct{}{}:
		default:
		}
	}
	return isNew
}

// unresolved returns the first group with an unresolved rollback, and that rollback or nil.
func (c *Checker) unresolved() (string, *cachefsm.Rollback) {
	for _, group := range []string{controlGroup, cacheGroup} {
		if replica := c.Replicas[group]; replica != nil {
			if r := replica.UnresolvedRollback(); r != nil {
				return group, r
			}
		}
	}
	return "", nil
}

// haveQuorums reports whether the peers that replied are a quorum of every group. The node that replaces a rolled-back
// voter may become a voter of the cache group much later than of the control group.
func (c *Checker) haveQuorums(replies map[string]report) bool {
	for _, replica := range c.Replicas {
		voters, _ := replica.Members()
		missing := slices.DeleteFunc(slices.Clone(voters), func(id string) bool { return replies[id].Groups != nil })
		if 2*len(missing) >= len(voters) {
			return false
		}
	}
	return true
}

// resolution is the progress of resolving one rollback in one group.
type resolution struct {
	rollback  *cachefsm.Rollback
	from      uint64    // index of the first requested digest; earlier ones may be from before the logs diverged
	requested time.Time // when a digest was last requested
	differed  time.Time // when another voter last had a different state
}

// requestDigest has the replicas compute a digest at once for a new rollback, and then once per exchangeInterval.
func (res *resolution) requestDigest(ctx context.Context, replica Replica, r *cachefsm.Rollback) {
	if res.rollback != r {
		*res = resolution{rollback: r}
	}
	if time.Since(res.requested) < exchangeInterval {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, exchangeMethod.Timeout)
	defer cancel()
	if index, err := replica.RequestDigest(ctx); err == nil {
		res.from = cmp.Or(res.from, index)
		res.requested = time.Now()
	}
}

// resolve resolves the rollback if a majority of the voters has the state of this node. If a voter has had another
// state, it first waits for the leases that this voter may have confirmed as leader. The versions of the
// nodes do not matter.
func (c *Checker) resolve(group string, reports map[string]report) {
	res := &c.resolution
	self := c.host.ID()
	if res.from == 0 {
		return
	}

	voters, _ := c.Replicas[group].Members()
	fresh := map[string][]Digest{}
	for id, r := range reports {
		fresh[id] = slices.DeleteFunc(slices.Clone(r.Groups[group]), func(d Digest) bool { return d.Index < res.from })
	}

	agree := 0
	for _, id := range voters {
		if ours, theirs, ok := latestCommon(fresh[self], fresh[id]); ok && ours == theirs {
			agree++
		} else if ok {
			res.differed = time.Now()
		}
	}

	c.mu.Lock()
	c.agreeing = describeAgreement(fresh, c.host.Name)
	c.mu.Unlock()
	if (agree > len(voters)/2 && time.Since(res.differed) > c.LeaseWait) || slices.Equal(voters, []string{self}) {
		c.Replicas[group].ResolveRollback(res.rollback)
	}
}

// describeAgreement lists the sets of nodes whose latest common digests are equal, as in "[n1 n3] [n2]". It omits the
// nodes without a digest.
func describeAgreement(digests map[string][]Digest, name func(id string) string) string {
	var sets []string
	ids := slices.SortedFunc(maps.Keys(digests), func(a, b string) int { return cmp.Compare(name(a), name(b)) })
	for len(ids) > 0 {
		var names, rest []string
		for _, id := range ids {
			if first, other, ok := latestCommon(digests[ids[0]], digests[id]); ok && first == other {
				names = append(names, name(id))
			} else if len(digests[id]) > 0 {
				rest = append(rest, id)
			}
		}
		if ids = rest; len(names) > 0 {
			sets = append(sets, fmt.Sprint(names))
		}
	}
	return strings.Join(sets, " ")
}

// afterRollback returns the end of a cause that names the node that was rolled back, or "" if there is none.
func afterRollback(name string) string {
	if name == "" {
		return ""
	}
	return ", because the disk of " + name + " was rolled back"
}
