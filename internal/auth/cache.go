package auth

import (
	"context"
	"strconv"
	"sync"
	"time"
)

// maxCacheEntries is the capacity of one action's credential cache.
const maxCacheEntries = 10_000

// credentialCache caches the results of one backend and merges concurrent calls with identical credentials into one.
// Entries are keyed by an HMAC of the credentials, so no password is stored.
type credentialCache struct {
	hasher *keyedHasher
	opts   BackendOptions
	wg     *sync.WaitGroup // tracks running backend calls

	mu      sync.Mutex
	entries ttlMap[macSum, cachedResult]
	calls   map[macSum]*inflightCall
}

// cachedResult is a cache entry. It is used without calling the backend until freshUntil.
type cachedResult struct {
	Result
	freshUntil time.Time
}

// inflightCall is a running backend call that several requests may wait for. It is canceled when the last one leaves.
type inflightCall struct {
	cancel  context.CancelFunc
	done    chan struct{}
	res     Result // valid once done is closed
	waiters int    // guarded by credentialCache.mu
}

func newCredentialCache(k *keyedHasher, opts BackendOptions, wait *sync.WaitGroup) *credentialCache {
	return &credentialCache{
		hasher:  k,
		opts:    opts,
		wg:      wait,
		entries: newTTLMap[macSum, cachedResult](maxCacheEntries),
		calls:   map[macSum]*inflightCall{},
	}
}

// authFunc verifies credentials on a cache miss.
type authFunc func(ctx context.Context, c Credentials) Result

// lookup returns the cached result for the credentials, or calls authenticate on a miss. Entries stored under a
// different backend version do not match.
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
		safe = "s" // a backend may reject credentials that were sent unencrypted
	}
	client := ""
	if m.opts.CachePerClient {
		client = c.Remote
	}
	return m.hasher.sum(c.User, c.Password, safe, client, string(strconv.AppendUint(digits[:0], version, 36)))
}

// startCall starts a backend call with its own context, so that canceling one waiting request does not fail the others.
// The caller must hold m.mu.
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

// finishCall caches the result of a backend call and wakes the requests that wait for it.
func (m *credentialCache) finishCall(key macSum, f *inflightCall, res Result) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.calls[key] == f {
		delete(m.calls, key)
	}
	f.res = m.store(key, res)
	close(f.done)
}

// store caches res and returns the result to use. If the backend was unavailable, that is a stale Accept if one is
// still cached (stale_if_error).
func (m *credentialCache) store(key macSum, res Result) Result {
	now := time.Now()
	switch res.Outcome {
	case Accept:
		fresh := now.Add(m.opts.Cache)
		end := fresh.Add(m.opts.StaleIfError)
		if !res.Until.IsZero() {
			fresh = earlier(fresh, res.Until)
			end = earlier(end, res.Until)
		}
		m.entries.put(key, cachedResult{res, fresh}, end)
	case Reject, Forbidden:
		end := now.Add(m.opts.NegativeCache)
		m.entries.put(key, cachedResult{res, end}, end)
	case Unavailable:
		if k, ok := m.entries.get(key, now); ok { // must be an Accept: only those are kept past freshUntil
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
	f.waiters--
	if f.waiters > 0 {
		return
	}
	f.cancel()
	if m.calls[key] == f {
		delete(m.calls, key) // new requests must not join a canceled call
	}
}
