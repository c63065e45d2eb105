package lock

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/cachefsm/davlock"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/clock"
)

// Agreed is the log in which all nodes agree on locks. *cachefsm.Group is one.
type Agreed interface {
	Do(ctx context.Context, op []byte) (op.Result, error)
	Read(ctx context.Context, op []byte, fresh bool) (op.Result, error)
	Applied() <-chan struct{} // closed after the next entry
	Leader() string
	Leading() (term uint64, ok bool)
	Members() (voters, others []string)
}

// ClusterDeps is what a Cluster needs of others.
type ClusterDeps struct {
	Group Agreed
	Table *davlock.Table // of that group, on this node
	// Call asks another node, or this one, and brings what its Answer says. The error is ErrOutdated if the node knows no such
	// questions.
	Call  func(ctx context.Context, to string, question []byte) ([]byte, error)
	Clock clock.Clock
	Log   *slog.Logger
}

// Cluster is the table of locks of all nodes of a cluster.
//
// What is locked stands in the log. What writers hold for a moment is known to the leader alone, and to themselves: a hold is
// given out by the leader, once a majority has confirmed that it is one, and is good for keepFor from when it was asked for. It
// is asked for again as long as the writer needs it. A new leader asks everybody what they hold, and grants nothing before it
// has heard of all, or what it has not heard of is good no more. See office for the leader's side.
type Cluster struct {
	ClusterDeps
	look bool   // in this node's own table, before something is written
	here *holds // of this node's requests

	work sync.WaitGroup // what ends before Run does
	life context.Context

	asked, lost atomic.Uint64

	mu     sync.Mutex
	runs   bool
	office *office // nil: this node does not lead
	reign  uint64  // term of the last leader that asked what is held here
	grants map[uint64]*grant
}

// grant is a hold of this node.
type grant struct {
	id      uint64
	targets []Target
	lost    func()
	stray   bool // the last question for it got no answer, and may still come to the leader

	// Guarded by the Cluster's mutex.
	fence uint64        // what the leader said last, see davlock
	asked time.Duration // when it was last asked for with success
	dead  bool          // others may have it
	open  bool          // an op about it may still come: the leader is not told that it is free, and finds out with a new fence
}

const (
	keepFor    = 5 * time.Second        // a hold is good so long
	keepEvery  = time.Second            // and is asked for again after this
	lookEvery  = 250 * time.Millisecond // for what is to be done
	firstPause = 20 * time.Millisecond  // before the leader is asked again
	askWithin  = 3 * time.Second        // an answer comes, or the leader is asked again
	leaderless = 5 * time.Second        // nobody waits longer for a leader
	afterwards = 10 * time.Second       // what has begun is brought to its end, with or without the client
)

var (
	// ErrNoQuorum says that nobody can say what is locked, or have it changed. Asking again later may help.
	ErrNoQuorum = errors.New("webdav: the other nodes cannot say what is locked")
	// ErrOutdated says that a node does not know of these locks yet.
	ErrOutdated = errors.New("webdav: a node runs an earlier version")
)

var errLost = errors.New("the path is not held here any more")

// NewCluster makes a table for Deps.Locks. With local, who writes looks for locks in this node's table alone: that spares a
// question to the leader, and misses locks of the last moment.
func NewCluster(local bool) *Cluster {
	return &Cluster{look: local, here: newHolds(), grants: map[uint64]*grant{}}
}

// Join says who the others are, before anybody uses the table.
func (c *Cluster) Join(d ClusterDeps) { c.ClusterDeps = d }

// Run keeps what is held here, and does the leader's work where this node leads.
func (c *Cluster) Run(ctx context.Context, ready func()) error {
	c.mu.Lock()
	c.life, c.runs = ctx, true
	c.mu.Unlock()
	ready()
	c.spawn(func() { c.every(ctx, func() { c.seat() }) })
	c.every(ctx, func() { c.keep(ctx) })
	c.mu.Lock()
	c.runs = false
	c.mu.Unlock()
	c.work.Wait()
	return nil
}

func (c *Cluster) every(ctx context.Context, do func()) {
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			do()
		case <-ctx.Done():
			return
		}
	}
}

// spawn starts what Run waits for; once Run ends nothing is started.
func (c *Cluster) spawn(do func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.runs {
		c.work.Go(do)
	}
}

// now is asked for without the mutex: a node may stand still right there.
func (c *Cluster) now() time.Duration { return c.Clock.Now().Boot }

// Hold implements Locks. Of this node's requests for a path one at a time asks the leader.
func (c *Cluster) Hold(ctx context.Context, claim Claim) (release func(), blocked []Lock, err error) {
	if c.look && claim.writes() {
		return c.here.hold(ctx, claim.Targets, func() ([]Lock, error) { return claim.blocked(c.Table), nil })
	}
	mine, err := c.here.take(ctx, claim.Targets)
	if err != nil {
		return nil, nil, err
	}
	g, blocked, err := c.grant(ctx, claim)
	if g == nil {
		c.here.end(mine)
		return nil, blocked, err
	}
	return func() {
		c.release(g)
		c.here.end(mine)
	}, nil, nil
}

// grant asks until the leader gives what is claimed, or says what is in the way.
func (c *Cluster) grant(ctx context.Context, claim Claim) (*grant, []Lock, error) {
	c.asked.Add(1)
	g := &grant{id: rand.Uint64(), targets: claim.Targets, lost: claim.Lost}
	pause, heard := firstPause, c.now()
	for {
		asked := c.now()
		a, err := c.request(ctx, g, claim)
		switch {
		case err == nil && a.status == granted && len(a.fences) == 1:
			if c.accept(g, a, asked) {
				if err := c.await(ctx, a.changed); err != nil {
					c.release(g)
					return nil, nil, err
				}
				return g, nil, nil
			}
		case err == nil && a.status == blockedBy:
			return nil, a.locks, nil
		case err == nil && a.status == later:
			heard = c.now()
		case err == nil && a.status == outdated:
			err = ErrOutdated
		}
		if ctx.Err() == nil && c.now()-heard < leaderless && !errors.Is(err, ErrOutdated) {
			sleep(ctx, pause)
			pause = min(2*pause, lookEvery)
			continue
		}
		c.spawn(func() { c.free(g.id) }) // what came too late may have been granted
		if ctx.Err() != nil {
			return nil, nil, ctx.Err()
		}
		return nil, nil, noQuorum(err)
	}
}

// request asks the leader for a hold. Where the last question got no answer its id is given back first, and not used again: that
// question may come late, and then the leader takes away what the id has.
func (c *Cluster) request(ctx context.Context, g *grant, claim Claim) (a answer, err error) {
	if g.stray {
		if a, err = c.ask(ctx, askFree(g.id)); err != nil || a.status == elsewhere {
			return a, err
		}
		g.id = rand.Uint64()
	}
	a, err = c.ask(ctx, askHold(g.id, claim))
	g.stray = err != nil
	return a, err
}

// noQuorum says that there is none, and why.
func noQuorum(err error) error {
	if err == nil || errors.Is(err, ErrNoQuorum) {
		return ErrNoQuorum
	}
	return fmt.Errorf("%w: %w", ErrNoQuorum, err)
}

// writes says whether something is to be changed. Else a lock is wanted.
func (c Claim) writes() bool {
	for _, t := range c.Targets {
		if t.Need == NeedWrite {
			return true
		}
	}
	return false
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}

// ask asks the leader.
func (c *Cluster) ask(ctx context.Context, question []byte) (a answer, err error) {
	leader := c.Group.Leader()
	if leader == "" {
		return a, ErrNoQuorum
	}
	ctx, cancel := context.WithTimeout(ctx, askWithin)
	defer cancel()
	b, err := c.Call(ctx, leader, question)
	if err != nil {
		return a, err
	}
	return parseAnswer(b)
}

// accept notes a hold, unless its time is over or a newer leader has asked what is held here: it knows nothing of this one.
func (c *Cluster) accept(g *grant, a answer, asked time.Duration) bool {
	now := c.now()
	c.mu.Lock()
	defer c.mu.Unlock()
	if a.term < c.reign || now-asked >= keepFor {
		return false
	}
	g.fence, g.asked = a.fences[0], asked
	c.grants[g.id] = g
	return true
}

// await waits until this node's table has what was changed by then.
func (c *Cluster) await(ctx context.Context, changed uint64) error {
	for {
		applied := c.Group.Applied()
		if c.Table.Changed() >= changed {
			return nil
		}
		select {
		case <-applied:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (c *Cluster) release(g *grant) {
	c.mu.Lock()
	tell := c.grants[g.id] == g && !g.open
	delete(c.grants, g.id)
	c.mu.Unlock()
	if tell {
		c.spawn(func() { c.free(g.id) })
	}
}

// free tells the leader that others may have what was held. If it does not come to know it finds out by itself.
func (c *Cluster) free(id uint64) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(c.life), keepFor)
	defer cancel()
	for {
		a, err := c.ask(ctx, askFree(id))
		if err == nil && a.status == granted || ctx.Err() != nil || c.life.Err() != nil {
			return
		}
		sleep(ctx, firstPause)
	}
}

// keep asks for all that is held here for longer. It waits for the answer only as long as all of that is good: others may have
// it soon after.
func (c *Cluster) keep(ctx context.Context) {
	var ids []uint64
	now, left := c.now(), keepFor
	c.mu.Lock()
	for id, g := range c.grants {
		switch age := now - g.asked; {
		case g.dead || age < keepEvery:
		case age >= keepFor:
			c.lose(g)
		default:
			ids = append(ids, id)
			left = min(left, keepFor-age)
		}
	}
	c.mu.Unlock()
	if len(ids) > 0 {
		ctx, cancel := context.WithTimeout(ctx, left)
		defer cancel()
		c.renew(ctx, ids)
	}
}

func (c *Cluster) renew(ctx context.Context, ids []uint64) {
	asked := c.now()
	ctx, cancel := context.WithTimeout(ctx, waitsFor) // there may be another leader by then
	defer cancel()
	a, err := c.ask(ctx, askKeep(ids))
	now := c.now()
	c.mu.Lock()
	defer c.mu.Unlock()
	answered := err == nil && a.status == granted && len(a.fences) == len(ids) && a.term >= c.reign
	for i, id := range ids {
		g := c.grants[id]
		switch {
		case g == nil || g.dead:
		case answered && a.fences[i] != noFence && now-asked < keepFor:
			g.fence, g.asked = a.fences[i], asked
		case answered || now-g.asked >= keepFor:
			c.lose(g)
		}
	}
}

// lose is for who has the mutex.
func (c *Cluster) lose(g *grant) {
	g.dead = true
	c.lost.Add(1)
	if g.lost != nil {
		g.lost()
	}
	c.Log.Warn("others may write where a change is not at its end: this node stood still, or does not reach the leader", "path", g.targets[0].Path)
}

// tell answers a new leader, which gives to others at once what it is not told of.
func (c *Cluster) tell(term uint64) []byte {
	now := c.now()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reign = max(c.reign, term)
	var held []*grant
	for _, g := range c.grants {
		switch {
		case g.dead:
		case now-g.asked >= keepFor:
			c.lose(g)
		default:
			held = append(held, g)
		}
	}
	return appendHeld(held)
}

// List implements Locks.
func (c *Cluster) List(path string, below bool) []Lock {
	locks, now := list(c.Table, path, below), c.Table.Now()
	for i := range locks {
		locks[i].Expires = time.Now().Add(locks[i].Expires.Sub(now))
	}
	return locks
}

// Sync implements Locks. Without a leader it fails at once, or within a second.
func (c *Cluster) Sync(ctx context.Context) error {
	if c.look {
		return nil
	}
	if c.Group.Leader() == "" {
		return ErrNoQuorum
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	r, err := c.Group.Read(ctx, davlock.Changed(), true)
	if err == nil {
		err = c.await(ctx, uint64(r.Num))
	}
	if err != nil {
		return noQuorum(err)
	}
	return nil
}

// Create implements Locks.
func (c *Cluster) Create(ctx context.Context, l Lock) (Lock, error) {
	for {
		r, err := c.fenced(ctx, l.Path, l.Deep, func(fence uint64) []byte { return davlock.Create(fence, l) })
		switch {
		case err != nil:
			c.spawn(func() { c.takeBack(l) })
			return Lock{}, err
		case r.Code == op.Exists:
			if with := c.Table.Conflicts(l); len(with) > 0 || ctx.Err() != nil {
				return Lock{}, &Conflict{with}
			}
			continue // they have ended meanwhile
		case r.Code != op.OK:
			return Lock{}, fmt.Errorf("%w: %v", ErrTooManyLocks, r.Code)
		}
		l.Expires = time.Now().Add(l.TTL)
		return l, nil
	}
}

// takeBack ends a lock whose client was told that it has none.
func (c *Cluster) takeBack(l Lock) {
	ctx, cancel := context.WithTimeout(c.life, time.Minute)
	defer cancel()
	for ctx.Err() == nil {
		if _, err := c.Group.Do(ctx, davlock.Unlock(l.Token, l.Path, l.Principal)); err == nil {
			return
		}
		sleep(ctx, lookEvery)
	}
}

// Drop implements Locks.
func (c *Cluster) Drop(ctx context.Context, path string, self bool) error {
	if len(c.Table.Under(path, self)) == 0 { // nor can there be any, while this node holds the path
		return nil
	}
	_, err := c.fenced(ctx, path, true, func(fence uint64) []byte { return davlock.Drop(fence, path, self) })
	return err
}

// fenced has an op agreed on that does nothing once this node does not hold the path any more.
func (c *Cluster) fenced(ctx context.Context, path string, deep bool, make func(fence uint64) []byte) (op.Result, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), afterwards)
	defer cancel()
	for {
		g, fence := c.holder(path, deep)
		if g == nil {
			return op.Result{}, noQuorum(errLost)
		}
		r, err := c.Group.Do(ctx, make(fence))
		switch {
		case err != nil:
			c.mu.Lock()
			g.open = true
			c.mu.Unlock()
			return r, noQuorum(err)
		case r.Code != op.Refused:
			return r, c.await(ctx, uint64(r.Num))
		}
		sleep(ctx, firstPause)
		c.renew(ctx, []uint64{g.id}) // there is another leader, or somebody else has lost what he held
	}
}

// holder is what holds the path here, and the number for ops about it. Where a part of it was lost it is nil.
func (c *Cluster) holder(path string, deep bool) (holder *grant, fence uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, g := range c.grants {
		for _, t := range g.targets {
			covers := t.Path == path && (t.Deep || !deep) || t.Deep && davlock.IsBelow(t.Path, path)
			if !covers || t.Need == NeedMembers {
				continue
			}
			if g.dead {
				return nil, 0
			}
			holder = g
		}
	}
	switch {
	case holder != nil:
		return holder, holder.fence
	case c.look: // it is held in this node's own way
		return &grant{}, c.Table.Fence()
	}
	return nil, 0
}

// Refresh implements Locks.
func (c *Cluster) Refresh(ctx context.Context, token, path, principal string, ttl time.Duration) (l Lock, err error) {
	if err := c.named(ctx, davlock.Refresh(token, path, principal, ttl)); err != nil {
		return l, err
	}
	l, ok := c.Table.Find(token, path)
	if !ok {
		return l, ErrNoLock // any more
	}
	l.Expires = time.Now().Add(ttl)
	return l, nil
}

// Unlock implements Locks.
func (c *Cluster) Unlock(ctx context.Context, token, path, principal string) error {
	return c.named(ctx, davlock.Unlock(token, path, principal))
}

// named has an op agreed on that names a lock.
func (c *Cluster) named(ctx context.Context, o []byte) error {
	ctx, cancel := context.WithTimeout(ctx, leaderless)
	defer cancel()
	r, err := c.Group.Do(ctx, o)
	switch {
	case err != nil:
		return noQuorum(err)
	case r.Code == op.NotFound:
		return ErrNoLock
	case r.Code == op.Refused:
		return ErrNotYours
	}
	return c.await(ctx, uint64(r.Num))
}

// ClusterStats are what an operator may ask about.
type ClusterStats struct {
	Locks uint64 // that there are now
	Asked uint64 // times that the leader was asked by this node's writers
	Lost  uint64 // changes during which others might have written
}

// Stats are the counters now.
func (c *Cluster) Stats() ClusterStats {
	return ClusterStats{uint64(c.Table.Len()), c.asked.Load(), c.lost.Load()}
}
