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
	if o := c.manager; o != nil && (!leads || o.term != term) {
		o.cancel()
		c.manager = nil
	}
	if leads && c.manager == nil && c.running {
		o := &leaseManager{
			c:            c,
			term:         term,
			startedAt:    now,
			ready:        make(chan struct{}),
			reservations: newReservationTable(),
			leases:       map[uint64]*leaseEntry{},
			released:     map[uint64]time.Duration{},
			waiting:      map[string]int{},
		}
		o.ctx, o.cancel = context.WithCancel(c.runCtx)
		c.manager = o
		c.wg.Go(o.run)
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
	o := c.currentManager()
	if o == nil {
		return leaseReply{status: statusNotLeader}.encode(), nil
	}
	var do func(context.Context) leaseReply
	switch kind {
	case kindAcquire:
		id, claim := readClaim(&r)
		do = func(ctx context.Context) leaseReply { return o.acquire(ctx, from, id, claim) }
	case kindRenew:
		ids := readUvarints(&r)
		do = func(ctx context.Context) leaseReply { return o.renew(ctx, ids) }
	case kindRelease:
		id := r.Uvarint()
		do = func(context.Context) leaseReply { return o.release(id) }
	}
	if do == nil || !r.Done() {
		return nil, errMalformed
	}
	ctx, cancel := context.WithTimeout(ctx, handlerTimeout)
	defer cancel()
	defer context.AfterFunc(o.ctx, cancel)()
	a := do(ctx)
	a.term = o.term
	return a.encode(), nil
}

// acquire grants a write lease on the claim's targets, unless locks block the claim.
func (o *leaseManager) acquire(ctx context.Context, from string, id uint64, claim Claim) leaseReply {
	if voters, others := o.c.Group.Members(); !slices.Contains(voters, from) && !slices.Contains(others, from) {
		return leaseReply{status: statusRetry} // the next leader would not query a non-member for its leases
	}
	select {
	case <-o.ready:
	default: // blocking here would delay the node's other RPCs
		return leaseReply{status: statusRetry}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	t := &leaseEntry{cancel: cancel}
	o.removeByID(id) // revoke an earlier grant whose reply arrived too late
	if !o.addPending(id, t) {
		return leaseReply{status: statusRetry}
	}
	held, err := o.reserve(ctx, from, claim.Targets)
	if err != nil {
		o.remove(id, t)
		return leaseReply{status: statusRetry}
	}
	if !o.activate(id, t, held) {
		return leaseReply{status: statusRetry}
	}
	if !o.verifyLeader(ctx) {
		o.remove(id, t)
		return leaseReply{status: statusNotLeader}
	}
	if blocked := claim.blockingLocks(o.c.Table); len(blocked) > 0 {
		o.remove(id, t)
		return leaseReply{status: statusBlocked, locks: blocked}
	}
	return leaseReply{changed: o.c.Table.Changed(), fences: []uint64{o.c.Table.Fence()}}
}

// reserve waits until the targets are free and reserves them. If too many RPCs of the node are already blocked, it
// tries once without waiting. Each blocked RPC occupies a worker of the node's connection, which also carries lease
// renewals.
func (o *leaseManager) reserve(ctx context.Context, from string, targets []Target) (*reservation, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if o.addWaiting(from, 1) > maxWaiting {
		cancel()
	}
	defer o.addWaiting(from, -1)
	return o.reservations.reserve(ctx, targets)
}

// addWaiting adjusts the number of blocked acquire RPCs of a node and returns the new count.
func (o *leaseManager) addWaiting(from string, delta int) int {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.waiting[from] += delta
	return o.waiting[from]
}

// addPending registers a pending lease. It returns false if the ID has already been released.
func (o *leaseManager) addPending(id uint64, t *leaseEntry) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if _, gone := o.released[id]; gone {
		return false
	}
	o.leases[id] = t
	return true
}

// activate turns a pending lease into a granted one. If the lease was released in the meantime, activate frees the
// reservation and returns false.
func (o *leaseManager) activate(id uint64, t *leaseEntry, held *reservation) bool {
	until := o.c.now() + revokeAfter
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.leases[id] != t {
		o.reservations.release(held)
		return false
	}
	t.reservation = held
	t.expires = until
	return true
}

// verifyLeader confirms with a linearizable read that this node is still the leader. If so, no newer leader granted
// anything before the call, and the local lock table is up to date.
func (o *leaseManager) verifyLeader(ctx context.Context) bool {
	_, err := o.c.Group.Read(ctx, davlock.Changed(), true)
	return err == nil && o.c.currentManager() == o
}

// renew extends the given leases and returns a fencing token for each, or noFence if the lease is no longer valid. A
// lease from a previous term can be renewed as soon as its holder has reported it, even while other nodes have not
// replied.
func (o *leaseManager) renew(ctx context.Context, ids []uint64) leaseReply {
	until := o.c.now() + revokeAfter
	if !o.verifyLeader(ctx) {
		return leaseReply{status: statusNotLeader}
	}
	a := leaseReply{fences: make([]uint64, len(ids))}
	o.mu.Lock()
	defer o.mu.Unlock()
	for i, id := range ids {
		t := o.leases[id]
		if t == nil && !o.recovered {
			return leaseReply{status: statusRetry}
		}
		if t != nil && t.reservation != nil && !t.revoking {
			t.expires = until
			a.fences[i] = o.c.Table.Fence()
		}
	}
	return a
}

// release handles a release RPC.
func (o *leaseManager) release(id uint64) leaseReply {
	until := o.c.now() + revokeAfter
	o.mu.Lock()
	o.released[id] = until
	o.mu.Unlock()
	if !o.removeByID(id) && !o.isRecovered() {
		return leaseReply{status: statusRetry} // the holder's report to this leader may still be in flight
	}
	return leaseReply{}
}

func (o *leaseManager) isRecovered() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.recovered
}

// removeByID removes a granted or pending lease and reports whether it existed.
func (o *leaseManager) removeByID(id uint64) bool {
	o.mu.Lock()
	t := o.leases[id]
	o.mu.Unlock()
	if t != nil {
		o.remove(id, t)
	}
	return t != nil
}

func (o *leaseManager) remove(id uint64, t *leaseEntry) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.leases[id] != t {
		return
	}
	delete(o.leases, id)
	t.cancel()
	if t.reservation != nil {
		o.reservations.release(t.reservation)
	}
}

// run recovers the leases of the previous term, advances the fencing token, and then revokes expired leases until the
// term ends.
func (o *leaseManager) run() {
	defer o.cancel()
	o.recoverLeases()
	if !o.advanceFence() {
		return
	}
	close(o.ready)
	o.c.every(o.ctx, o.revokeExpired)
}

// advanceFence commits a new fencing token, retrying on failure. It returns false if the term ends first.
func (o *leaseManager) advanceFence() bool {
	for o.ctx.Err() == nil {
		if r, err := o.c.Group.Do(o.ctx, davlock.Fence()); err == nil && r.Code == op.OK {
			return true
		}
		clock.Sleep(o.ctx, tickInterval)
	}
	return false
}

// recoverLeases queries every node for its write leases. It stops waiting for an unreachable node after revokeAfter,
// when that node's leases have expired.
func (o *leaseManager) recoverLeases() {
	voters, others := o.c.Group.Members()
	var wg sync.WaitGroup
	for _, id := range slices.Concat(voters, others) {
		wg.Go(func() { o.queryNode(id) })
	}
	wg.Wait()
	o.mu.Lock()
	defer o.mu.Unlock()
	o.recovered = true
}

func (o *leaseManager) queryNode(from string) {
	for o.ctx.Err() == nil {
		ctx, cancel := context.WithTimeout(o.ctx, time.Second)
		b, err := o.c.Call(ctx, from, encodeQuery(o.term))
		cancel()
		var held map[uint64][]Target
		if err == nil {
			held, err = decodeLeases(b)
		}
		switch {
		case err == nil:
			o.adopt(held)
			return
		case o.c.now()-o.startedAt >= revokeAfter:
			return
		}
		clock.Sleep(o.ctx, tickInterval)
	}
}

// adopt records leases that a previous leader granted.
func (o *leaseManager) adopt(all map[uint64][]Target) {
	until := o.c.now() + revokeAfter
	o.mu.Lock()
	defer o.mu.Unlock()
	o.reservations.mu.Lock()
	defer o.reservations.mu.Unlock()
	for id, targets := range all {
		o.leases[id] = &leaseEntry{cancel: func() {}, reservation: o.reservations.add(targets), expires: until}
	}
}

// revokeExpired advances the fencing token and then removes the expired leases. A lease granted again under the same ID
// in the meantime is kept.
func (o *leaseManager) revokeExpired() {
	expired := map[uint64]*leaseEntry{}
	now := o.c.now()
	o.mu.Lock()
	maps.DeleteFunc(o.released, func(_ uint64, until time.Duration) bool { return now >= until })
	for id, t := range o.leases {
		if t.reservation != nil && now >= t.expires {
			t.revoking = true
			expired[id] = t
		}
	}
	o.mu.Unlock()
	if len(expired) > 0 && o.advanceFence() {
		for id, t := range expired {
			o.remove(id, t)
		}
	}
}
