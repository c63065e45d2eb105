// Package statedigest detects replicas whose state differs although they applied the same log, which faulty hardware or
// a bug can cause.
//
// Each replica of a raft group hashes its state at the same log indexes. A [Checker] exchanges these digests with the
// voters and reports every difference at an equal format level. It takes its own replica out of service only if a
// majority of all voters has the same level and version, and agrees on another digest. It never stops another node.
//
// After a disk rollback the logs themselves may differ. The Checker then compares at once, and resolves the rollback when
// a majority of the voters has the state of its replica.
package statedigest

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/internal/host"
)

const exchangeInterval = 10 * time.Second

// exchangeMethod stores the caller's report and returns that of the called node.
var exchangeMethod = host.Method[report, report]{Name: "digests.exchange", Timeout: 3 * time.Second}

// Replica is this node's member of one raft group.
type Replica interface {
	// Digests returns the latest digests, oldest first. It must not block.
	Digests() []Digest
	// Members returns the node IDs of the group's members. It must not block.
	Members() (voters, nonvoters []string)
	// RequireRebuild takes the replica out of service.
	RequireRebuild(cause string)

	// These methods are those of cachefsm.Group.
	RequestDigest(ctx context.Context) (index uint64, err error)
	RecordRollback(cachefsm.Rollback) bool
	UnresolvedRollback() *cachefsm.Rollback
	ResolveRollback(*cachefsm.Rollback)
}

// report is both the request and the reply of an exchange.
type report struct {
	Version string              `json:"version"`
	Groups  map[string][]Digest `json:"groups"`
	// RolledBack is the name of the node whose rollback the sender has not resolved, if any.
	RolledBack string `json:"rolled_back,omitempty"`

	sequence uint64 // number of reports stored from this peer
}

// Checker compares this node's replicas with those of other nodes. Set the exported fields and call Register first.
// The other methods are safe for concurrent use.
type Checker struct {
	Version  string             // only voters with the same version can outvote this node
	Replicas map[string]Replica // by group name
	// LeaseWait is how long a lease may stay valid after its last renewal.
	LeaseWait time.Duration

	host       *host.Host
	wake       chan struct{}
	resolution resolution // used only by Run

	mu       sync.Mutex
	peers    map[string]report // latest report, by node ID
	agreeing string            // the nodes with equal control state, as of the latest exchange after a rollback
}

// Run exchanges digests periodically until ctx is done.
func (c *Checker) Run(ctx context.Context, ready func()) error {
	ready()
	for {
		interval := exchangeInterval
		if _, r := c.unresolved(); r != nil {
			interval = rollbackInterval
		}
		select {
		case <-time.After(interval):
		case <-c.wake:
		case <-ctx.Done():
			return nil
		}
		c.check(ctx)
	}
}

// check exchanges reports with the voters, and stops each replica that they outvote. Only the replies of this exchange
// count, so the voters that remain are known to be running. Only the digests that were sent count, so those voters can
// report why this node stopped.
func (c *Checker) check(ctx context.Context) {
	voters := map[string]bool{}
	members := map[string]bool{}
	for _, r := range c.Replicas {
		voting, others := r.Members()
		for _, id := range voting {
			voters[id] = true
			members[id] = true
		}
		for _, id := range others {
			members[id] = true
		}
	}

	delete(voters, c.host.ID())
	doubted, rollback := c.unresolved()
	if rollback != nil {
		c.resolution.requestDigest(ctx, c.Replicas[doubted], rollback)
	}
	sent := c.localReport()
	replies := c.exchange(ctx, sent, voters)

	c.mu.Lock()
	maps.DeleteFunc(c.peers, func(id string, _ report) bool { return !members[id] })
	c.mu.Unlock()

	// A release may have changed the state unintentionally. That must not stop each node that is upgraded to it.
	sameVersion := maps.Clone(replies)
	maps.DeleteFunc(sameVersion, func(_ string, r report) bool { return r.Version != c.Version })

	for group, r := range c.Replicas {
		voting, _ := r.Members()
		index, ok := outvoted(c.host.ID(), voting, c.byNode(group, sent, sameVersion))
		if ok && (rollback == nil || c.haveQuorums(replies)) {
			r.RequireRebuild(fmt.Sprintf("the state of raft group %s differs from that of the majority at index %d", group, index) +
				afterRollback(sent.RolledBack))
		}
	}
	if rollback != nil {
		replies[c.host.ID()] = sent
		c.resolve(doubted, replies)
	}
}

// exchange sends this node's report to the given nodes and returns their replies.
func (c *Checker) exchange(ctx context.Context, local report, to map[string]bool) map[string]report {
	var wg sync.WaitGroup
	replies := map[string]report{}
	for id := range to {
		wg.Go(func() {
			c.mu.Lock()
			before := c.peers[id].sequence
			c.mu.Unlock()
			r, err := exchangeMethod.Call(ctx, c.host, id, local)
			if err != nil {
				return
			}

			c.mu.Lock()
			defer c.mu.Unlock()
			replies[id] = r
			if c.peers[id].sequence == before { // a request that arrived meanwhile may be the peer's last, and newer
				c.store(id, r)
			}
		})
	}

	wg.Wait()
	return replies
}

// Register adds what the checker offers to h.
func (c *Checker) Register(h *host.Host) {
	h.AddProblems(c.Problems)
	c.host = h
	c.wake = make(chan struct{}, 1)
	exchangeMethod.Register(h, func(_ context.Context, from string, r report) (report, error) {
		c.mu.Lock()
		c.store(from, r)
		c.mu.Unlock()
		return c.localReport(), nil
	})
}

func (c *Checker) localReport() report {
	r := report{Version: c.Version, Groups: map[string][]Digest{}}
	for group, replica := range c.Replicas {
		r.Groups[group] = replica.Digests()
	}
	if group, rollback := c.unresolved(); rollback != nil {
		r.RolledBack = rollback.Name
		if group == controlGroup { // otherwise each group could outvote another node, and the cluster would lose its quorum
			delete(r.Groups, cacheGroup)
		}
	}
	return r
}

// store records a peer's report. The caller holds c.mu.
func (c *Checker) store(from string, r report) {
	if c.peers == nil {
		c.peers = map[string]report{}
	}
	r.sequence = c.peers[from].sequence + 1
	c.peers[from] = r
}

// byNode returns a group's digests by node ID, for this node and for peers.
func (c *Checker) byNode(group string, local report, peers map[string]report) map[string][]Digest {
	digests := map[string][]Digest{}
	for id, r := range peers {
		digests[id] = r.Groups[group]
	}
	digests[c.host.ID()] = local.Groups[group]
	return digests
}

// Differences returns the known differences between this node and the current members. It does not block.
func (c *Checker) Differences() (found []Difference) {
	c.mu.Lock()
	peers := maps.Clone(c.peers)
	c.mu.Unlock()
	local := c.localReport()
	for _, group := range slices.Sorted(maps.Keys(c.Replicas)) {
		voters, nonvoters := c.Replicas[group].Members()
		found = append(found, differences(group, c.host.ID(), voters, slices.Concat(voters, nonvoters), c.byNode(group, local, peers))...)
	}
	return found
}
