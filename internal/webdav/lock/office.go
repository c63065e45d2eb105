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

// office is what a node knows as long as it leads, in one term: who holds what.
//
// The fence in the table of locks keeps order between holds and the log. There is a new one before anything is granted, and
// before anybody gets what another one held without giving it back: what that one may still have on its way to the log is
// then refused.
type office struct {
	c     *Cluster
	term  uint64
	since time.Duration
	ctx   context.Context // ends with the office
	leave context.CancelFunc
	open  chan struct{} // closed when it is known who holds what
	old   atomic.Bool   // somebody cannot say
	holds *holds

	mu      sync.Mutex
	knows   bool // who is not among the tenants holds nothing
	tenants map[uint64]*tenant
	gone    map[uint64]time.Duration // what was given back, which may overtake the question for it; until when that matters
	waiting map[string]int           // questions of each node
}

// tenant is a hold, or somebody who waits for one.
type tenant struct {
	leave context.CancelFunc // ends the wait
	held  *held              // nil: it waits
	until time.Duration      // it is good no more then
	late  bool               // and is being taken away
}

const (
	lapseAfter = keepFor + time.Second // for clocks that differ
	waitsFor   = askWithin / 2         // so that who asked hears of it

	mostWaiting = 200 // questions of one node
)

// seat is this node's office, if it leads.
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

// Answer answers what another node's Call asks.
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

// hold gives the targets to who asked, if no lock is in the way.
func (o *office) hold(ctx context.Context, from string, id uint64, claim Claim) answer {
	if voters, others := o.c.Group.Members(); !slices.Contains(voters, from) && !slices.Contains(others, from) {
		return answer{status: later} // the next leader would not ask it
	}
	select {
	case <-o.open:
	default: // who waits here keeps other questions of its node waiting
		return answer{status: later}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	t := &tenant{leave: cancel}
	o.free(id) // what an answer gave that came too late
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

// take waits until nobody else holds the targets. Where many questions of a node wait already it only looks: each keeps a worker
// of the node's connection busy, and renewals of leases come over the same one.
func (o *office) take(ctx context.Context, from string, targets []Target) (*held, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if o.wait(from, 1) > mostWaiting {
		cancel()
	}
	defer o.wait(from, -1)
	return o.holds.take(ctx, targets)
}

// wait counts the questions of a node that wait.
func (o *office) wait(from string, more int) int {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.waiting[from] += more
	return o.waiting[from]
}

// admit notes who waits for a hold, unless nobody wants it any more.
func (o *office) admit(id uint64, t *tenant) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if _, gone := o.gone[id]; gone {
		return false
	}
	o.tenants[id] = t
	return true
}

// settle notes what a tenant holds now. If it has left meanwhile, nobody holds it.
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

// confirmed says that no newer leader can have granted anything before it was asked. Then this node's table has all locks.
func (o *office) confirmed(ctx context.Context) bool {
	_, err := o.c.Group.Read(ctx, davlock.Changed(), true)
	return err == nil && o.c.seat() == o
}

// keep says which of the holds are good still, and has them last longer. What an earlier leader granted is kept as soon as
// it is known, however long others are waited for.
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

// give takes back what somebody needs no more.
func (o *office) give(id uint64) answer {
	until := o.c.now() + lapseAfter
	o.mu.Lock()
	o.gone[id] = until
	o.mu.Unlock()
	if !o.free(id) && !o.knowsAll() {
		return answer{status: later} // it is told of in a moment
	}
	return answer{}
}

func (o *office) knowsAll() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.knows
}

// free lets others have what was held, or wanted, if anything was.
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

// run takes the office and sees to it that what nobody gives back comes free, too.
func (o *office) run() {
	defer o.leave()
	o.gather()
	if !o.fence() {
		return
	}
	close(o.open)
	o.c.every(o.ctx, o.lapse)
}

// fence makes a new one.
func (o *office) fence() bool {
	for o.ctx.Err() == nil {
		if r, err := o.c.Group.Do(o.ctx, davlock.Fence()); err == nil && r.Code == op.OK {
			return true
		}
		sleep(o.ctx, lookEvery)
	}
	return false
}

// gather asks everybody what they hold. Who does not answer holds nothing any more, once lapseAfter has passed.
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
		case errors.Is(err, ErrOutdated): // it writes whatever is locked
			if !o.old.Swap(true) {
				o.c.Log.Warn("shares cannot be changed until all nodes run this version", "node", from)
			}
		case o.c.now()-o.since >= lapseAfter:
			return
		}
		sleep(o.ctx, lookEvery)
	}
}

// enter notes what an earlier leader has granted.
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

// lapse takes away what is good no more, but not what the same id gets while the fence is made.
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
