package cohort

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cohortd/cohort/api"
)

// ErrNoQuorum reports that a cache or limit operation did not complete because a majority of the voters was unreachable, the
// context's deadline passed, or the node is not running yet. Test for it with [errors.Is].
//
// The outcome of a write that fails with ErrNoQuorum is unknown: it was applied either once or not at all. Repeating an
// [Cache.Inc] may therefore count twice.
var ErrNoQuorum = errors.New("cluster unavailable")

// Cache is a handle to a key-value cache that a cache2 option defines. It is safe for concurrent use.
//
// A cache is replicated with Raft and is linearizable: once a write has returned, every later read on any node sees it.
// Writes are durable as long as a majority of the voters keeps its disks. A cache with scope=node is the exception. It
// lives in this node's memory and is lost when the node stops.
//
// Every method blocks until the cluster responds or ctx is done, so ctx should have a deadline. Without a quorum the
// error wraps [ErrNoQuorum].
//
// The keysize, blocksize and items settings of the cache2 option limit the length of keys and values and the number of
// items, and maxbytes limits their total size, by default to 64 MiB. A full cache rejects a write that would grow it, or
// evicts other items if it has purge_lru.
type Cache struct {
	node *Node
	name string
}

// Cache returns a handle to the named cache. An empty name selects the first cache in the configuration. It may be
// called before [Node.Run]. If no such cache is configured, the handle's methods return an error.
func (n *Node) Cache(name string) *Cache { return &Cache{n, name} }

// Get returns the value of key. If the key does not exist or has expired, found is false and err is nil. A counter is
// returned as decimal digits.
func (c *Cache) Get(ctx context.Context, key string) (value []byte, found bool, err error) {
	response, err := c.do(ctx, api.CacheRequest{Verb: "get", Key: key})
	return response.Value, response.Found, err
}

// Set stores value under key, replacing any existing item. Neither may be empty. The item is removed after expires,
// with a delay of up to two seconds. If expires is 0, the item never expires.
func (c *Cache) Set(ctx context.Context, key string, value []byte, expires time.Duration) error {
	_, err := c.do(ctx, api.CacheRequest{Verb: "update", Key: key, Value: value, Expires: expires})
	return err
}

// Delete removes key, whether it holds a value or a counter. It is not an error if the key does not exist.
func (c *Cache) Delete(ctx context.Context, key string) error {
	_, err := c.do(ctx, api.CacheRequest{Verb: "del", Key: key})
	if e, ok := errors.AsType[*api.Error](err); ok && e.Kind == api.NotFound {
		_, err = c.do(ctx, api.CacheRequest{Verb: "exists", Key: key}) // fails if it is the cache that does not exist
	}
	return err
}

// Inc atomically adds by to the counter key and returns the new value. Increments are totally ordered across all nodes,
// and each call returns the result of its own increment. Comparing that result with a limit therefore gives an exact
// cluster-wide rate limit.
//
// A missing key starts at 0 and is removed after expires; 0 means never. Later calls do not extend the expiry, so the
// counter covers a fixed window. The value wraps around on 64-bit overflow. Inc fails if the item was stored with
// [Cache.Set].
func (c *Cache) Inc(ctx context.Context, key string, by int64, expires time.Duration) (int64, error) {
	return c.math(ctx, "inc", key, by, expires)
}

// Dec is like [Cache.Inc], but subtracts by.
func (c *Cache) Dec(ctx context.Context, key string, by int64, expires time.Duration) (int64, error) {
	return c.math(ctx, "dec", key, by, expires)
}

// Mul is like [Cache.Inc], but multiplies the counter by by.
func (c *Cache) Mul(ctx context.Context, key string, by int64, expires time.Duration) (int64, error) {
	return c.math(ctx, "mul", key, by, expires)
}

// Div is like [Cache.Inc], but divides the counter by by, truncating toward zero. Division by 0 sets the counter to 0.
func (c *Cache) Div(ctx context.Context, key string, by int64, expires time.Duration) (int64, error) {
	return c.math(ctx, "div", key, by, expires)
}

func (c *Cache) math(ctx context.Context, verb, key string, by int64, expires time.Duration) (int64, error) {
	response, err := c.do(ctx, api.CacheRequest{Verb: verb, Key: key, Amount: &by, Expires: expires})
	if err != nil {
		return 0, err
	}
	return *response.Number, nil
}

func (c *Cache) do(ctx context.Context, r api.CacheRequest) (api.CacheResponse, error) {
	r.Cache = c.name
	running := c.node.running.Load()
	if running == nil {
		return api.CacheResponse{}, fmt.Errorf("%s %s: %w: the node is not running yet", r.Verb, r.Key, ErrNoQuorum)
	}
	response, err := running.Cache(ctx, r)
	if err != nil {
		return api.CacheResponse{}, fmt.Errorf("%s %s: %w", r.Verb, r.Key, markNoQuorum(err))
	}
	return response, nil
}

// markNoQuorum wraps err in [ErrNoQuorum] if it has that meaning.
func markNoQuorum(err error) error {
	if e, ok := errors.AsType[*api.Error](err); ok && (e.Kind == api.NoQuorum || e.Kind == api.NotReady) {
		return fmt.Errorf("%w: %w", ErrNoQuorum, err)
	}
	return err
}
