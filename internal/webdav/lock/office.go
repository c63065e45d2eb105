package lock

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/cachefsm/davlock"
	"github.com/cohortd/cohort/cachefsm/op"
)

// leaseManager tracks the write leases of the whole cluster. It exists on the raft leader, for one term.
//
// The fencing token in the lock table orders leases with respect to the raft log. The leader advances the token before
// it grants its first lease, and before it reassigns a lease that was not released. Raft commands still in flight from
// the previous holder carry the old token and are rejected.
type office struct {
	c     *Cluster
	term  uint64
	since time.Duration
	ctx   context.Context // canceled when the node stops being the leader of this term
	leave context.CancelFunc
	open  chan struct{} // closed once existing leases are known and the token has been advanced
	old   atomic.Bool   // a node does not support lock RPCs
	holds *holds

	mu      sync.Mutex
	knows   bool // leases is complete: an ID that is missing holds nothing
	tenants map[uint64]*tenant
	gone    map[uint64]time.Duration // released IDs and when to forget them; a release can overtake its acquire
	waiting map[string]int           // number of blocked acquire RPCs per node
}

// leaseEntry is the leader's record of a granted or pending write lease.
type tenant struct {
	leave context.CancelFunc // aborts a pending acquire
	held  *held              // nil while the lease is pending
	until time.Duration      // expiry time on the leader's clock
	late  bool               // expired and being revoked
}

const (
	lapseAfter = keepFor + time.Second // the extra second allows for clock drift
	waitsFor   = askWithin / 2         // short enough for the reply to arrive before the caller times out

	mostWaiting = 200 // blocked acquire RPCs per node
)

// currentManager returns the lease manager of the current term, or nil if this node is not the leader. It starts and
// stops the manager when leadership changes.
func (c *Cluster) seat() *office {
	term, leads := c.Group.Leading()
	now := c.now()
	c.mu.Lock()
	defer c.mu.Unlock()
	if o := c.office; o != nil && (!leads || o.term != term) {
		o.leave()
		c.office = nil
	}
	if leads && c.office == nil && c.runs {
		o := &office{c: c, term: term, since: now, open: make(chan struct{}), holds: newHolds(), tenants: map[uint64]*tenant{}, gone: map[uint64]time.Duration{}, waiting: map[string]int{}}
		o.ctx, o.leave = context.WithCancel(c.life)
		c.office = o
		c.work.Go(o.run)
	}
	return c.office
}

// HandleRPC serves a lock RPC that the node from sent through ClusterDeps.Call, and returns the encoded reply. It
// returns an error only if the request is malformed. It is safe for concurrent use.
func (c *Cluster) Answer(ctx context.Context, from string, question []byte) ([]byte, error) {
	r := op.Read(question)
	kind := r.Byte()
	if kind == kindTell {
		if term := r.Uvarint(); r.Done() {
			return c.tell(term), nil
		}
		return nil, errQuestion
	}
	o := c.seat()
	if o == nil {
		return answer{status: elsewhere}.encode(), nil
	}
	var do func(context.Context) answer
	switch kind {
	case kindHold:
		id, claim := readClaim(&r)
		do = func(ctx context.Context) answer { return o.hold(ctx, from, id, claim) }
	case kindKeep:
		ids := readNumbers(&r)
		do = func(ctx context.Context) answer { return o.keep(ctx, ids) }
	case kindFree:
		id := r.Uvarint()
		do = func(context.Context) answer { return o.give(id) }
	}
	if do == nil || !r.Done() {
		return nil, errQuestion
	}
	ctx, cancel := context.WithTimeout(ctx, waitsFor)
	defer cancel()
	defer context.AfterFunc(o.ctx, cancel)()
	a := answer{status: outdated}
	if !o.old.Load() {
		a = do(ctx)
	}
	a.term = o.term
	return a.encode(), nil
}

// acquire grants a write lease on the claim's targets, unless locks block the claim.
func (o *office) hold(ctx context.Context, from string, id uint64, claim Claim) answer {
	if voters, others := o.c.Group.Members(); !slices.Contains(voters, from) && !slices.Contains(others, from) {
		return answer{status: later} // the next leader would not query a non-member for its leases
	}
	select {
	case <-o.open:
	default: // blocking here would delay the node's other RPCs
		return answer{status: later}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	t := &tenant{leave: cancel}
	o.free(id) // revoke an earlier grant whose reply arrived too late
	if !o.admit(id, t) {
		return answer{status: later}
	}
	held, err := o.take(ctx, from, claim.Targets)
	if err != nil {
		o.end(id, t)
		return answer{status: later}
	}
	if !o.settle(id, t, held) {
		return answer{status: later}
	}
	if !o.confirmed(ctx) {
		o.end(id, t)
		return answer{status: elsewhere}
	}
	if blocked := claim.blocked(o.c.Table); len(blocked) > 0 {
		o.end(id, t)
		return answer{status: blockedBy, locks: blocked}
	}
	return answer{changed: o.c.Table.Changed(), fences: []uint64{o.c.Table.Fence()}}
}

// reserve waits until the targets are free and reserves them. If too many RPCs of the node are already blocked, it
// tries once without waiting. Each blocked RPC occupies a worker of the node's connection, which also carries lease
// renewals.
func (o *office) take(ctx context.Context, from string, targets []Target) (*held, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if o.wait(from, 1) > mostWaiting {
		cancel()
	}
	defer o.wait(from, -1)
	return o.holds.take(ctx, targets)
}

// addWaiting adjusts the number of blocked acquire RPCs of a node and returns the new count.
func (o *office) wait(from string, more int) int {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.waiting[from] += more
	return o.waiting[from]
}

// addPending registers a pending lease. It returns false if the ID has already been released.
func (o *office) admit(id uint64, t *tenant) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if _, gone := o.gone[id]; gone {
		return false
	}
	o.tenants[id] = t
	return true
}

// activate turns a pending lease into a granted one. If the lease was released in the meantime, activate frees the
// reservation and returns false.
func (o *office) settle(id uint64, t *tenant, held *held) bool {
	until := o.c.now() + lapseAfter
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.tenants[id] != t {
		o.holds.end(held)
		return false
	}
	t.held, t.until = held, until
	return true
}

// verifyLeader confirms with a linearizable read that this node is still the leader. If so, no newer leader granted
// anything before the call, and the local lock table is up to date.
func (o *office) confirmed(ctx context.Context) bool {
	_, err := o.c.Group.Read(ctx, davlock.Changed(), true)
	return err == nil && o.c.seat() == o
}

// renew extends the given leases and returns a fencing token for each, or noFence if the lease is no longer valid. A
// lease from a previous term can be renewed as soon as its holder has reported it, even while other nodes have not
// replied.
func (o *office) keep(ctx context.Context, ids []uint64) answer {
	until := o.c.now() + lapseAfter
	if !o.confirmed(ctx) {
		return answer{status: elsewhere}
	}
	a := answer{fences: make([]uint64, len(ids))}
	o.mu.Lock()
	defer o.mu.Unlock()
	for i, id := range ids {
		t := o.tenants[id]
		if t == nil && !o.knows {
			return answer{status: later}
		}
		if t != nil && t.held != nil && !t.late {
			t.until, a.fences[i] = until, o.c.Table.Fence()
		}
	}
	return a
}

// release handles a release RPC.
func (o *office) give(id uint64) answer {
	until := o.c.now() + lapseAfter
	o.mu.Lock()
	o.gone[id] = until
	o.mu.Unlock()
	if !o.free(id) && !o.knowsAll() {
		return answer{status: later} // the holder's report to this leader may still be in flight
	}
	return answer{}
}

func (o *office) knowsAll() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.knows
}

// removeByID removes a granted or pending lease and reports whether it existed.
func (o *office) free(id uint64) bool {
	o.mu.Lock()
	t := o.tenants[id]
	o.mu.Unlock()
	if t != nil {
		o.end(id, t)
	}
	return t != nil
}

func (o *office) end(id uint64, t *tenant) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.tenants[id] != t {
		return
	}
	delete(o.tenants, id)
	t.leave()
	if t.held != nil {
		o.holds.end(t.held)
	}
}

// run recovers the leases of the previous term, advances the fencing token, and then revokes expired leases until the
// term ends.
func (o *office) run() {
	defer o.leave()
	o.gather()
	if !o.fence() {
		return
	}
	close(o.open)
	o.c.every(o.ctx, o.lapse)
}

// advanceFence commits a new fencing token, retrying on failure. It returns false if the term ends first.
func (o *office) fence() bool {
	for o.ctx.Err() == nil {
		if r, err := o.c.Group.Do(o.ctx, davlock.Fence()); err == nil && r.Code == op.OK {
			return true
		}
		sleep(o.ctx, lookEvery)
	}
	return false
}

// recoverLeases queries every node for its write leases. It stops waiting for an unreachable node after revokeAfter,
// when that node's leases have expired.
func (o *office) gather() {
	voters, others := o.c.Group.Members()
	var asked sync.WaitGroup
	for _, id := range slices.Concat(voters, others) {
		asked.Go(func() { o.hear(id) })
	}
	asked.Wait()
	o.old.Store(false)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.knows = true
}

func (o *office) hear(from string) {
	for o.ctx.Err() == nil {
		ctx, cancel := context.WithTimeout(o.ctx, time.Second)
		b, err := o.c.Call(ctx, from, askTell(o.term))
		cancel()
		var held map[uint64][]Target
		if err == nil {
			held, err = readHeld(b)
		}
		switch {
		case err == nil:
			o.enter(held)
			return
		case errors.Is(err, ErrOutdated): // the node ignores locks, so keep waiting until it is upgraded
			if !o.old.Swap(true) {
				o.c.Log.Warn("WebDAV writes are disabled until all nodes are upgraded", "node", from)
			}
		case o.c.now()-o.since >= lapseAfter:
			return
		}
		sleep(o.ctx, lookEvery)
	}
}

// adopt records leases that a previous leader granted.
func (o *office) enter(all map[uint64][]Target) {
	until := o.c.now() + lapseAfter
	o.mu.Lock()
	defer o.mu.Unlock()
	o.holds.mu.Lock()
	defer o.holds.mu.Unlock()
	for id, targets := range all {
		o.tenants[id] = &tenant{leave: func() {}, held: o.holds.put(targets), until: until}
	}
}

// revokeExpired advances the fencing token and then removes the expired leases. A lease granted again under the same ID
// in the meantime is kept.
func (o *office) lapse() {
	late := map[uint64]*tenant{}
	now := o.c.now()
	o.mu.Lock()
	maps.DeleteFunc(o.gone, func(_ uint64, until time.Duration) bool { return now >= until })
	for id, t := range o.tenants {
		if t.held != nil && now >= t.until {
			t.late = true
			late[id] = t
		}
	}
	o.mu.Unlock()
	if len(late) > 0 && o.fence() {
		for id, t := range late {
			o.end(id, t)
		}
	}
}
