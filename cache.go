package cohort

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cohortd/cohort/api"
)

// ErrNoQuorum says that the cluster gave no answer before the context ended, or cannot agree on anything now. A change may
// have been made all the same; it is never made twice.
var ErrNoQuorum = errors.New("no answer from the cluster")

// Cache is a cache of the ini. All nodes agree on each change before it is answered, so what was answered is there for
// whoever asks later, on any node, as long as a majority of the nodes keeps its disks. With scope=node a cache is this
// node's alone and gone with it.
//
// Each call takes as long as the cluster needs, and at most until its context ends: give it a deadline. Keys and values
// have the bounds of the cache2 line, and a full cache refuses new keys: nothing is thrown out to make room.
type Cache struct {
	node *Node
	name string
}

// Cache is the cache of that name; "" is the first one of the ini.
func (n *Node) Cache(name string) *Cache { return &Cache{n, name} }

// Get reads an item. A number is given as its digits.
func (c *Cache) Get(ctx context.Context, key string) (value []byte, found bool, err error) {
	a, err := c.do(ctx, api.CacheRequest{Verb: "get", Key: key})
	return a.Value, a.Found, err
}

// Set stores an item, whatever was there. It goes after expires, and up to two seconds later; 0 is never.
func (c *Cache) Set(ctx context.Context, key string, value []byte, expires time.Duration) error {
	_, err := c.do(ctx, api.CacheRequest{Verb: "update", Key: key, Value: value, Expires: expires})
	return err
}

// Inc adds to a number and answers what it has come to. No two calls are answered for the same change, on whichever nodes
// they are made: counting and testing are one step.
//
// A key that is not there counts as 0, and the item goes after expires from then on; later calls do not move its end. A sum
// beyond 64 bits wraps. Items that Set has stored are refused.
func (c *Cache) Inc(ctx context.Context, key string, by int64, expires time.Duration) (int64, error) {
	return c.math(ctx, "inc", key, by, expires)
}

// Dec is Inc that subtracts.
func (c *Cache) Dec(ctx context.Context, key string, by int64, expires time.Duration) (int64, error) {
	return c.math(ctx, "dec", key, by, expires)
}

// Mul is Inc that multiplies.
func (c *Cache) Mul(ctx context.Context, key string, by int64, expires time.Duration) (int64, error) {
	return c.math(ctx, "mul", key, by, expires)
}

// Div is Inc that divides, towards zero. By 0 it gives 0.
func (c *Cache) Div(ctx context.Context, key string, by int64, expires time.Duration) (int64, error) {
	return c.math(ctx, "div", key, by, expires)
}

func (c *Cache) math(ctx context.Context, verb, key string, by int64, expires time.Duration) (int64, error) {
	a, err := c.do(ctx, api.CacheRequest{Verb: verb, Key: key, Amount: &by, Expires: expires})
	if err != nil {
		return 0, err
	}
	return *a.Number, nil
}

func (c *Cache) do(ctx context.Context, r api.CacheRequest) (api.CacheAnswer, error) {
	r.Cache = c.name
	running := c.node.running.Load()
	if running == nil {
		return api.CacheAnswer{}, fmt.Errorf("%s %s: %w: the node does not run yet", r.Verb, r.Key, ErrNoQuorum)
	}
	a, err := running.Cache(ctx, r)
	var apiErr *api.Error
	if errors.As(err, &apiErr) && apiErr.Kind == api.NoQuorum {
		err = fmt.Errorf("%w: %w", ErrNoQuorum, err)
	}
	if err != nil {
		return api.CacheAnswer{}, fmt.Errorf("%s %s: %w", r.Verb, r.Key, err)
	}
	return a, nil
}
