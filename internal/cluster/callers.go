package cluster

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"
)

// foreignCallerLifetime is how long a rejected caller is remembered. It exceeds the time between two of its join rounds.
const foreignCallerLifetime = 3 * joinInterval

// ForeignCallers returns the sorted IP addresses from which nodes of other clusters have connected in the last 30 seconds.
// Those nodes have the same secret.
func (c *Cluster) ForeignCallers() []string { return c.callers.list() }

// foreignNodeError is the reason for rejecting a node of another cluster that this node did not dial. Unlike
// ForeignClusterError, it advises no change, because nothing shows which of the two clusters is the one to keep.
func foreignNodeError(ours, theirs string) error {
	return fmt.Errorf("the peer belongs to cluster %s and this node to cluster %s; run `cohort status` on the peer", theirs, ours)
}

// callerTable holds the state behind ForeignCallers. Only an authenticated peer can add to it.
type callerTable struct {
	mu       sync.Mutex
	lastCall map[string]time.Time // by IP address
}

func (t *callerTable) record(ip string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.lastCall == nil {
		t.lastCall = map[string]time.Time{}
	}
	t.expire()
	t.lastCall[ip] = time.Now()
}

func (t *callerTable) list() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expire()
	return slices.Sorted(maps.Keys(t.lastCall))
}

// expire deletes the callers that are older than foreignCallerLifetime. t.mu must be held.
func (t *callerTable) expire() {
	maps.DeleteFunc(t.lastCall, func(_ string, at time.Time) bool { return time.Since(at) >= foreignCallerLifetime })
}
