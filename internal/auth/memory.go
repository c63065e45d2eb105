package auth

import (
	"context"
	"strconv"
	"sync"
	"time"
)

// maxCacheEntries is how many credentials one action remembers.
const maxCacheEntries = 10_000

// credentialCache is what one back end said a while ago, and what it is being asked now. It knows credentials by their
// MAC alone: no password is kept. Equal credentials that come at once are one call.
type credentialCache struct {
	hasher *keyedHasher
	opts   Common
	wg     *sync.WaitGroup // of the calls

	mu      sync.Mutex
	entries ttlMap[macSum, cachedResult]
	calls   map[macSum]*inflightCall
}

// cachedResult is an answer that counts without asking until fresh ends.
type cachedResult struct {
	Result
	freshUntil time.Time
}

// inflightCall is a call that is under way. It ends when nobody waits for it any more.
type inflightCall struct {
	cancel  context.CancelFunc
	done    chan struct{}
	res     Result // once done is closed
	waiters int    // under memory.mu
}

func newCredentialCache(k *keyedHasher, opts Common, wait *sync.WaitGroup) *credentialCache {
	return &credentialCache{hasher: k, opts: opts, wg: wait, entries: newTTLMap[macSum, cachedResult](maxCacheEntries), calls: map[macSum]*inflightCall{}}
}

// authFunc judges credentials that nothing is remembered of.
type authFunc func(ctx context.Context, c Credentials) Result

// lookup is what is remembered of the credentials, or what asking gives. Answers of another version are as
// good as forgotten.
func (m *credentialCache) lookup(ctx context.Context, c Credentials, version uint64, authenticate authFunc) Result {
	key := m.key(c, version)
	now := time.Now()
	m.mu.Lock()
	if k, ok := m.entries.get(key, now); ok && now.Before(k.freshUntil) {
		m.mu.Unlock()
		k.source = fromCache
		return k.Result
	}
	f := m.calls[key]
	if f == nil {
		f = m.startCall(key, c, authenticate)
	}
	f.waiters++
	m.mu.Unlock()
	select {
	case <-f.done:
		return f.res
	case <-ctx.Done():
		m.abandonCall(key, f)
		return Result{Outcome: Unavailable, Reason: ctx.Err().Error()}
	}
}

func (m *credentialCache) key(c Credentials, version uint64) macSum {
	var digits [20]byte
	safe := ""
	if c.Secure {
		safe = "s" // a back end may refuse what came in the clear
	}
	client := ""
	if m.opts.CachePerClient {
		client = c.Remote
	}
	return m.hasher.sum(c.User, c.Password, safe, client, string(strconv.AppendUint(digits[:0], version, 36)))
}

// startCall begins a call for all that wait for it: the end of one's request must not end that of the others.
func (m *credentialCache) startCall(key macSum, c Credentials, authenticate authFunc) *inflightCall {
	ctx, stop := context.WithCancel(context.Background())
	f := &inflightCall{cancel: stop, done: make(chan struct{})}
	m.calls[key] = f
	m.wg.Go(func() {
		defer stop()
		m.finishCall(key, f, authenticate(ctx, c))
	})
	return f
}

// finishCall tells those who wait, and keeps what can be kept.
func (m *credentialCache) finishCall(key macSum, f *inflightCall, res Result) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.calls[key] == f {
		delete(m.calls, key)
	}
	f.res = m.store(key, res)
	close(f.done)
}

// store remembers res. What is said in its place when the back end cannot tell is an Accept not long ago.
func (m *credentialCache) store(key macSum, res Result) Result {
	now := time.Now()
	switch res.Outcome {
	case Accept:
		fresh := now.Add(m.opts.Cache)
		end := fresh.Add(m.opts.StaleIfError)
		if !res.Until.IsZero() {
			fresh, end = earlier(fresh, res.Until), earlier(end, res.Until)
		}
		m.entries.put(key, cachedResult{res, fresh}, end)
	case Reject, Forbidden:
		end := now.Add(m.opts.NegativeCache)
		m.entries.put(key, cachedResult{res, end}, end)
	case Unavailable:
		if k, ok := m.entries.get(key, now); ok { // an Accept: no other is kept beyond its time
			k.source = fromStaleCache
			return k.Result
		}
	}
	return res
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

func (m *credentialCache) abandonCall(key macSum, f *inflightCall) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if f.waiters--; f.waiters > 0 {
		return
	}
	f.cancel()
	if m.calls[key] == f {
		delete(m.calls, key) // who comes now has nothing to expect of it
	}
}
