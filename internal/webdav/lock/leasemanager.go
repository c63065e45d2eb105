package lock

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/cachefsm/davlock"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// leaseManager tracks the write leases of the whole cluster. It exists on the raft leader, for one term.
//
// The fencing token in the lock table orders leases with respect to the raft log. The leader advances the token before
// it grants its first lease, and before it reassigns a lease that was not released. Raft commands still in flight from
// the previous holder carry the old token and are rejected.
type leaseManager struct {
	c            *Cluster
	term         uint64
	startedAt    time.Duration
	ctx          context.Context // canceled when the node stops being the leader of this term
	cancel       context.CancelFunc
	ready        chan struct{} // closed once existing leases are known and the token has been advanced
	reservations *reservationTable

	mu        sync.Mutex
	recovered bool // leases is complete: an ID that is missing holds nothing
	leases    map[uint64]*leaseEntry
	released  map[uint64]time.Duration // released IDs and when to forget them; a release can overtake its acquire
	waiting   map[string]int           // number of blocked acquire RPCs per node
}

// leaseEntry is the leader's record of a granted or pending write lease.
type leaseEntry struct {
	cancel      context.CancelFunc // aborts a pending acquire
	reservation *reservation       // nil while the lease is pending
	expires     time.Duration      // expiry time on the leader's clock
	revoking    bool               // expired and being revoked
}

const (
	revokeAfter    = leaseTTL + time.Second // the extra second allows for clock drift
	handlerTimeout = rpcTimeout / 2         // short enough for the reply to arrive before the caller times out

	maxWaiting = 200 // blocked acquire RPCs per node
)

// currentManager returns the lease manager of the current term, or nil if this node is not the leader. It starts and
// stops the manager when leadership changes.
func (c *Cluster) currentManager() *leaseManager {
	term, leads := c.Group.Leading()
	now := c.now()
	c.mu.Lock()
	defer c.mu.Unlock()
	if manager := c.manager; manager != nil && (!leads || manager.term != term) {
		manager.cancel()
		c.manager = nil
	}

	if leads && c.manager == nil && c.running {
		manager := &leaseManager{
			c:            c,
			term:         term,
			startedAt:    now,
			ready:        make(chan struct{}),
			reservations: newReservationTable(),
			leases:       map[uint64]*leaseEntry{},
			released:     map[uint64]time.Duration{},
			waiting:      map[string]int{},
		}

		manager.ctx, manager.cancel = context.WithCancel(c.runCtx)
		c.manager = manager
		c.wg.Go(manager.run)
	}
	return c.manager
}

// HandleRPC serves a lock RPC that the node from sent through ClusterDeps.Call, and returns the encoded reply. It
// returns an error only if the request is malformed. It is safe for concurrent use.
func (c *Cluster) HandleRPC(ctx context.Context, from string, request []byte) ([]byte, error) {
	r := op.NewReader(request)
	kind := r.Byte()
	if kind == kindQuery {
		if term := r.Uvarint(); r.Done() {
			return c.reportLeases(term), nil
		}
		return nil, errMalformed
	}

	manager := c.currentManager()
	if manager == nil {
		return leaseReply{status: statusNotLeader}.encode(), nil
	}

	var do func(context.Context) leaseReply
	switch kind {
	case kindAcquire:
		id, claim := readClaim(&r)
		do = func(ctx context.Context) leaseReply { return manager.acquire(ctx, from, id, claim) }
	case kindRenew:
		ids := readUvarints(&r)
		do = func(ctx context.Context) leaseReply { return manager.renew(ctx, ids) }
	case kindRelease:
		id := r.Uvarint()
		do = func(context.Context) leaseReply { return manager.release(id) }
	}

	if do == nil || !r.Done() {
		return nil, errMalformed
	}

	ctx, cancel := context.WithTimeout(ctx, handlerTimeout)
	defer cancel()
	defer context.AfterFunc(manager.ctx, cancel)()
	reply := do(ctx)
	reply.term = manager.term
	return reply.encode(), nil
}

// acquire grants a write lease on the claim's targets, unless locks block the claim.
func (m *leaseManager) acquire(ctx context.Context, from string, id uint64, claim Claim) leaseReply {
	if voters, others := m.c.Group.Members(); !slices.Contains(voters, from) && !slices.Contains(others, from) {
		return leaseReply{status: statusRetry} // the next leader would not query a non-member for its leases
	}

	select {
	case <-m.ready:
	default: // blocking here would delay the node's other RPCs
		return leaseReply{status: statusRetry}
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	entry := &leaseEntry{cancel: cancel}
	m.removeByID(id) // revoke an earlier grant whose reply arrived too late
	if !m.addPending(id, entry) {
		return leaseReply{status: statusRetry}
	}

	held, err := m.reserve(ctx, from, claim.Targets)
	if err != nil {
		m.remove(id, entry)
		return leaseReply{status: statusRetry}
	}

	if !m.activate(id, entry, held) {
		return leaseReply{status: statusRetry}
	}
	if !m.verifyLeader(ctx) {
		m.remove(id, entry)
		return leaseReply{status: statusNotLeader}
	}
	if blocked := claim.blockingLocks(m.c.Table); len(blocked) > 0 {
		m.remove(id, entry)
		return leaseReply{status: statusBlocked, locks: blocked}
	}
	return leaseReply{changed: m.c.Table.Changed(), fences: []uint64{m.c.Table.Fence()}}
}

// reserve waits until the targets are free and reserves them. If too many RPCs of the node are already blocked, it
// tries once without waiting. Each blocked RPC occupies a worker of the node's connection, which also carries lease
// renewals.
func (m *leaseManager) reserve(ctx context.Context, from string, targets []Target) (*reservation, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if m.addWaiting(from, 1) > maxWaiting {
		cancel()
	}
	defer m.addWaiting(from, -1)
	return m.reservations.reserve(ctx, targets)
}

// addWaiting adjusts the number of blocked acquire RPCs of a node and returns the new count.
func (m *leaseManager) addWaiting(from string, delta int) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.waiting[from] += delta
	return m.waiting[from]
}

// addPending registers a pending lease. It returns false if the ID has already been released.
func (m *leaseManager) addPending(id uint64, entry *leaseEntry) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, gone := m.released[id]; gone {
		return false
	}
	m.leases[id] = entry
	return true
}

// activate turns a pending lease into a granted one. If the lease was released in the meantime, activate frees the
// reservation and returns false.
func (m *leaseManager) activate(id uint64, entry *leaseEntry, held *reservation) bool {
	until := m.c.now() + revokeAfter
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.leases[id] != entry {
		m.reservations.release(held)
		return false
	}
	entry.reservation = held
	entry.expires = until
	return true
}

// verifyLeader confirms with a linearizable read that this node is still the leader. If so, no newer leader granted
// anything before the call, and the local lock table is up to date.
func (m *leaseManager) verifyLeader(ctx context.Context) bool {
	_, err := m.c.Group.Read(ctx, davlock.Changed(), true)
	return err == nil && m.c.currentManager() == m
}

// renew extends the given leases and returns a fencing token for each, or noFence if the lease is no longer valid. A
// lease from a previous term can be renewed as soon as its holder has reported it, even while other nodes have not
// replied.
func (m *leaseManager) renew(ctx context.Context, ids []uint64) leaseReply {
	until := m.c.now() + revokeAfter
	if !m.verifyLeader(ctx) {
		return leaseReply{status: statusNotLeader}
	}

	reply := leaseReply{fences: make([]uint64, len(ids))}
	m.mu.Lock()
	defer m.mu.Unlock()
	for i, id := range ids {
		entry := m.leases[id]
		if entry == nil && !m.recovered {
			return leaseReply{status: statusRetry}
		}
		if entry != nil && entry.reservation != nil && !entry.revoking {
			entry.expires = until
			reply.fences[i] = m.c.Table.Fence()
		}
	}
	return reply
}

// release handles a release RPC.
func (m *leaseManager) release(id uint64) leaseReply {
	until := m.c.now() + revokeAfter
	m.mu.Lock()
	m.released[id] = until
	m.mu.Unlock()
	if !m.removeByID(id) && !m.isRecovered() {
		return leaseReply{status: statusRetry} // the holder's report to this leader may still be in flight
	}
	return leaseReply{}
}

func (m *leaseManager) isRecovered() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.recovered
}

// removeByID removes a granted or pending lease and reports whether it existed.
func (m *leaseManager) removeByID(id uint64) bool {
	m.mu.Lock()
	entry := m.leases[id]
	m.mu.Unlock()
	if entry != nil {
		m.remove(id, entry)
	}
	return entry != nil
}

func (m *leaseManager) remove(id uint64, entry *leaseEntry) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.leases[id] != entry {
		return
	}
	delete(m.leases, id)
	entry.cancel()
	if entry.reservation != nil {
		m.reservations.release(entry.reservation)
	}
}

// run recovers the leases of the previous term, advances the fencing token, and then revokes expired leases until the
// term ends.
func (m *leaseManager) run() {
	defer m.cancel()
	m.recoverLeases()
	if !m.advanceFence() {
		return
	}
	close(m.ready)
	m.c.every(m.ctx, m.revokeExpired)
}

// advanceFence commits a new fencing token, retrying on failure. It returns false if the term ends first.
func (m *leaseManager) advanceFence() bool {
	for m.ctx.Err() == nil {
		if r, err := m.c.Group.Do(m.ctx, davlock.Fence()); err == nil && r.Code == op.OK {
			return true
		}
		clock.Sleep(m.ctx, tickInterval)
	}
	return false
}

// recoverLeases queries every node for its write leases. It stops waiting for an unreachable node after revokeAfter,
// when that node's leases have expired.
func (m *leaseManager) recoverLeases() {
	voters, others := m.c.Group.Members()
	var wg sync.WaitGroup
	for _, id := range slices.Concat(voters, others) {
		wg.Go(func() { m.queryNode(id) })
	}
	wg.Wait()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.recovered = true
}

func (m *leaseManager) queryNode(from string) {
	for m.ctx.Err() == nil {
		ctx, cancel := context.WithTimeout(m.ctx, time.Second)
		b, err := m.c.Call(ctx, from, encodeQuery(m.term))
		cancel()
		var held map[uint64][]Target
		if err == nil {
			held, err = decodeLeases(b)
		}

		switch {
		case err == nil:
			m.adopt(held)
			return
		case m.c.now()-m.startedAt >= revokeAfter:
			return
		}
		clock.Sleep(m.ctx, tickInterval)
	}
}

// adopt records leases that a previous leader granted.
func (m *leaseManager) adopt(all map[uint64][]Target) {
	until := m.c.now() + revokeAfter
	m.mu.Lock()
	defer m.mu.Unlock()
	m.reservations.mu.Lock()
	defer m.reservations.mu.Unlock()
	for id, targets := range all {
		m.leases[id] = &leaseEntry{cancel: func() {}, reservation: m.reservations.add(targets), expires: until}
	}
}

// revokeExpired advances the fencing token and then removes the expired leases. A lease granted again under the same ID
// in the meantime is kept.
func (m *leaseManager) revokeExpired() {
	expired := map[uint64]*leaseEntry{}
	now := m.c.now()
	m.mu.Lock()
	maps.DeleteFunc(m.released, func(_ uint64, until time.Duration) bool { return now >= until })

	for id, entry := range m.leases {
		if entry.reservation != nil && now >= entry.expires {
			entry.revoking = true
			expired[id] = entry
		}
	}
	m.mu.Unlock()

	if len(expired) > 0 && m.advanceFence() {
		for id, entry := range expired {
			m.remove(id, entry)
		}
	}
}
