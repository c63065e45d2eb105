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
var failuresCache = cache.Spec{Name: ownCaches + "failures", Items: 100_000, KeySize: len(auth.Key{}), BlockSize: 32}

// ownCaches is how the names of caches begin that no ini can name.
const ownCaches = "auth/"

const (
	mostUntold = 2048                   // keys that wait to be told: half of what an entry of the log holds
	gather     = 150 * time.Millisecond // failures gather so long: many of one client are one op
	stuckAfter = 2 * time.Second        // by then an op has found a leader, if there is one
	lastWords  = 500 * time.Millisecond // for what is still to be told when the node ends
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

	mu     sync.Mutex
	untold map[auth.Key]number
	at     time.Duration // the table's time, as last seen
	moved  time.Time     // when it was seen to be another one than before

	defined atomic.Bool  // the cluster has agreed on the cache
	since   atomic.Int64 // in Unix nanoseconds, when that was begun which is being told; 0: nothing is

	told, dropped, lost atomic.Uint64
}

// group is where they are counted.
type Group interface {
	Store
	Leader() string      // "" when there is none
	Time() time.Duration // of the table
}

// number is what is to be added under a key, and until when that is of any use.
type number struct {
	n   int64
	end time.Time
}

func NewLoginFailures(g Group, nodes func() int, log *slog.Logger) *LoginFailures {
	f := &LoginFailures{group: g, nodes: nodes, log: log, wake: make(chan struct{}, 1), untold: map[auth.Key]number{}}
	f.reads.New = func() any {
		var zeros auth.Key
		o := cache.Get(failuresCache.Name, string(zeros[:])) // the key stands at its end
		return &o
	}
	return f
}

// Add implements auth.Shared.
func (f *LoginFailures) Add(key auth.Key, ttl time.Duration) {
	if !f.put(key, ttl) {
		f.dropped.Add(1)
		return
	}
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

// put says whether there was room.
func (f *LoginFailures) put(key auth.Key, ttl time.Duration) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	known, ok := f.untold[key]
	switch {
	case ok:
	case len(f.untold) < mostUntold:
		known.end = time.Now().Add(ttl)
	default:
		return false
	}
	known.n++
	f.untold[key] = known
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
	left := r.Left - f.behind()
	if left <= 0 {
		return 0, 0
	}
	return r.Num, left
}

// behind is how long the table's time has stood still, as far as anybody has looked: without a quorum nothing in it
// would ever end.
func (f *LoginFailures) behind() time.Duration {
	at, now := f.group.Time(), time.Now()
	f.mu.Lock()
	defer f.mu.Unlock()
	if at != f.at {
		f.at, f.moved = at, now
	}
	return now.Sub(f.moved)
}

// Split implements auth.Shared. It comes with each login.
func (f *LoginFailures) Split() int64 {
	f.behind()
	since := f.since.Load()
	if f.group.Leader() != "" && (since == 0 || time.Since(time.Unix(0, since)) < stuckAfter) {
		return 1
	}
	return int64(f.nodes())
}

// run tells the other nodes until ctx ends, and then what is left.
func (f *LoginFailures) Run(ctx context.Context, ready func()) error {
	ready()
	longer, giveUp := outlast(ctx, lastWords)
	defer giveUp()
	for {
		select {
		case <-f.wake:
		case <-ctx.Done():
			f.tell(longer)
			return nil
		}
		select {
		case <-time.After(gather):
		case <-ctx.Done():
		}
		f.tell(longer)
	}
}

// outlast is a context that ends a while after ctx does.
func outlast(ctx context.Context, by time.Duration) (longer context.Context, cancel func()) {
	longer, end := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		select {
		case <-time.After(by):
			end()
		case <-longer.Done():
		}
	})
	return longer, func() { stop(); end() }
}

// tell has everything that has gathered agreed on. Without a quorum it waits for one: the group sends an op again
// until it is applied, and applies it once.
func (f *LoginFailures) tell(ctx context.Context) {
	f.mu.Lock()
	numbers := f.untold
	f.untold = map[auth.Key]number{}
	f.mu.Unlock()
	if len(numbers) == 0 {
		return
	}
	f.since.Store(time.Now().UnixNano())
	defer f.since.Store(0)
	if !f.defined.Load() {
		f.define(ctx)
	}
	var wg sync.WaitGroup
	for key, what := range numbers { // callers who come at once are one entry of the log
		wg.Go(func() { f.add(ctx, key, what) })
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

func (f *LoginFailures) add(ctx context.Context, key auth.Key, what number) {
	ttl := time.Until(what.end)
	if ttl <= 0 { // its time has passed while there was no quorum
		f.lost.Add(uint64(what.n))
		return
	}
	r, err := f.group.Do(ctx, cache.Math(failuresCache.Name, string(key[:]), cache.Inc, what.n, ttl))
	if err == nil && r.Code == op.OK {
		f.told.Add(uint64(what.n))
		return
	}
	f.lost.Add(uint64(what.n))
	if r.Code == op.NoCache { // the next ones find it again
		f.defined.Store(false)
	}
}

// LoginFailureStats counts since the start, in failed logins and bans, each by each rule that counts it.
type LoginFailureStats struct {
	Told    uint64 // to all nodes
	Dropped uint64 // since too many others waited
	Lost    uint64 // since they could not be told in time, or the cache is full
}

// Stats are the counters now.
func (f *LoginFailures) Stats() LoginFailureStats {
	return LoginFailureStats{f.told.Load(), f.dropped.Load(), f.lost.Load()}
}

var _ auth.Shared = (*LoginFailures)(nil)
