package cachesvc

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/auth"
)

// failuresCache is where the nodes count failed logins together: a cache of its own in the cache group. No ini can
// name it, so nothing that users store is in its way, and nothing of it in theirs.
var failuresCache = cache.Spec{Name: authCachePrefix + "failures", Items: 100_000, KeySize: len(auth.Key{}), BlockSize: 32}

// authCachePrefix is how the names of caches begin that no ini can name.
const authCachePrefix = "auth/"

const (
	maxPendingKeys    = 2048                   // keys that wait to be told: half of what an entry of the log holds
	batchDelay        = 150 * time.Millisecond // failures gather so long: many of one client are one op
	stallTimeout      = 2 * time.Second        // by then an op has found a leader, if there is one
	finalFlushTimeout = 500 * time.Millisecond // for what is still to be told when the node ends
)

// failures is an auth.Shared. Requests leave numbers here and read this node's table, and wait for nobody; the
// goroutine of run tells the other nodes what has gathered. Each number is agreed on once, however long that
// takes: while it does, the next ones gather.
type LoginFailures struct {
	group Group
	nodes func() int // that are known of
	log   *slog.Logger

	reads sync.Pool     // of ops
	wake  chan struct{} // has room for one: something waits

	mu          sync.Mutex
	pending     map[auth.Key]pendingCount
	lastTime    time.Duration // the table's time, as last seen
	lastAdvance time.Time     // when it was seen to be another one than before

	defined    atomic.Bool  // the cluster has agreed on the cache
	flushStart atomic.Int64 // in Unix nanoseconds, when that was begun which is being told; 0: nothing is

	committed, dropped, lost atomic.Uint64
}

// group is where they are counted.
type Group interface {
	Store
	Leader() string      // "" when there is none
	Time() time.Duration // of the table
}

// pendingCount is what is to be added under a key, and until when that is of any use.
type pendingCount struct {
	n       int64
	expires time.Time
}

func NewLoginFailures(g Group, nodes func() int, log *slog.Logger) *LoginFailures {
	f := &LoginFailures{group: g, nodes: nodes, log: log, wake: make(chan struct{}, 1), pending: map[auth.Key]pendingCount{}}
	f.reads.New = func() any {
		var zeros auth.Key
		o := cache.Get(failuresCache.Name, string(zeros[:])) // the key stands at its end
		return &o
	}
	return f
}

// Add implements auth.Shared.
func (f *LoginFailures) Add(key auth.Key, ttl time.Duration) {
	if !f.enqueue(key, ttl) {
		f.dropped.Add(1)
		return
	}
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

// enqueue says whether there was room.
func (f *LoginFailures) enqueue(key auth.Key, ttl time.Duration) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	known, ok := f.pending[key]
	switch {
	case ok:
	case len(f.pending) < maxPendingKeys:
		known.expires = time.Now().Add(ttl)
	default:
		return false
	}
	known.n++
	f.pending[key] = known
	return true
}

// Sum implements auth.Shared.
func (f *LoginFailures) Sum(key auth.Key) (int64, time.Duration) {
	o := f.reads.Get().(*[]byte)
	defer f.reads.Put(o)
	copy((*o)[len(*o)-len(key):], key[:])
	r, err := f.group.Read(context.Background(), *o, false) // this node's table: there is nothing to wait for
	if err != nil || r.Code != op.OK {
		return 0, 0
	}
	ttl := r.Left - f.clockLag()
	if ttl <= 0 {
		return 0, 0
	}
	return r.Num, ttl
}

// clockLag is how long the table's time has stood still, as far as anybody has looked: without a quorum nothing in it
// would ever end.
func (f *LoginFailures) clockLag() time.Duration {
	at, now := f.group.Time(), time.Now()
	f.mu.Lock()
	defer f.mu.Unlock()
	if at != f.lastTime {
		f.lastTime, f.lastAdvance = at, now
	}
	return now.Sub(f.lastAdvance)
}

// Split implements auth.Shared. It comes with each login.
func (f *LoginFailures) Split() int64 {
	f.clockLag()
	since := f.flushStart.Load()
	if f.group.Leader() != "" && (since == 0 || time.Since(time.Unix(0, since)) < stallTimeout) {
		return 1
	}
	return int64(f.nodes())
}

// run tells the other nodes until ctx ends, and then what is left.
func (f *LoginFailures) Run(ctx context.Context, ready func()) error {
	ready()
	flushCtx, cancel := withGracePeriod(ctx, finalFlushTimeout)
	defer cancel()
	for {
		select {
		case <-f.wake:
		case <-ctx.Done():
			f.flush(flushCtx)
			return nil
		}
		select {
		case <-time.After(batchDelay):
		case <-ctx.Done():
		}
		f.flush(flushCtx)
	}
}

// withGracePeriod is a context that ends a while after ctx does.
func withGracePeriod(ctx context.Context, by time.Duration) (flushCtx context.Context, cancel func()) {
	flushCtx, end := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		select {
		case <-time.After(by):
			end()
		case <-flushCtx.Done():
		}
	})
	return flushCtx, func() { stop(); end() }
}

// flush has everything that has gathered agreed on. Without a quorum it waits for one: the group sends an op again
// until it is applied, and applies it once.
func (f *LoginFailures) flush(ctx context.Context) {
	f.mu.Lock()
	pending := f.pending
	f.pending = map[auth.Key]pendingCount{}
	f.mu.Unlock()
	if len(pending) == 0 {
		return
	}
	f.flushStart.Store(time.Now().UnixNano())
	defer f.flushStart.Store(0)
	if !f.defined.Load() {
		f.define(ctx)
	}
	var wg sync.WaitGroup
	for key, count := range pending { // callers who come at once are one entry of the log
		wg.Go(func() { f.commit(ctx, key, count) })
	}
	wg.Wait()
}

func (f *LoginFailures) define(ctx context.Context) {
	r, err := f.group.Do(ctx, cache.Define(failuresCache))
	switch {
	case err != nil: // then what follows is lost, too, and counted
	case r.Code != op.OK:
		f.log.Error("failed logins are not counted over the cluster", "why", r.Code)
	default:
		f.defined.Store(true)
	}
}

func (f *LoginFailures) commit(ctx context.Context, key auth.Key, count pendingCount) {
	ttl := time.Until(count.expires)
	if ttl <= 0 { // its time has passed while there was no quorum
		f.lost.Add(uint64(count.n))
		return
	}
	r, err := f.group.Do(ctx, cache.Math(failuresCache.Name, string(key[:]), cache.Inc, count.n, ttl))
	if err == nil && r.Code == op.OK {
		f.committed.Add(uint64(count.n))
		return
	}
	f.lost.Add(uint64(count.n))
	if r.Code == op.NoCache { // the next ones find it again
		f.defined.Store(false)
	}
}

// LoginFailureStats counts since the start, in failed logins and bans, each by each rule that counts it.
type LoginFailureStats struct {
	Committed uint64 // to all nodes
	Dropped   uint64 // since too many others waited
	Lost      uint64 // since they could not be told in time, or the cache is full
}

// Stats are the counters now.
func (f *LoginFailures) Stats() LoginFailureStats {
	return LoginFailureStats{f.committed.Load(), f.dropped.Load(), f.lost.Load()}
}

var _ auth.Shared = (*LoginFailures)(nil)
