package cachesvc

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/gateway/uwsgi"
)

const (
	syncPatience = time.Minute // for one cache of another server; requests wait for it at a start
	syncWriters  = 64          // what they ask for at once is agreed at once
)

// syncCaches takes over the caches of uWSGI servers that are still there. A node starts without what cannot be had.
func (c *Service) Import(ctx context.Context, sources []config.CacheSync, node string) {
	for _, s := range sources {
		within, cancel := context.WithTimeout(ctx, syncPatience)
		count, err := c.syncCache(within, s, node)
		cancel()
		switch {
		case err != nil:
			c.log.Error("cache not taken over; the next start tries again", "cache", s.Cache, "from", s.Addr, "err", err)
		case count >= 0:
			c.log.Info("cache taken over", "cache", s.Cache, "from", s.Addr, "items", count)
		}
	}
}

// syncCache takes a cache over once: the first node to leave a mark in it does so, whenever that is. count is -1 for all
// others.
func (c *Service) syncCache(ctx context.Context, s config.CacheSync, node string) (count int, err error) {
	store, name, _ := c.find(s.Cache)
	mark := "cache-sync " + s.Addr
	r, err := store.Do(ctx, cache.Set(name, mark, []byte(node), 2*syncPatience)) // it ends if this node dies over it
	if r.Code == op.Exists && err == nil {
		return -1, nil
	}
	if err = ruleError(r, err); err != nil {
		return 0, err
	}
	items, err := gateway.FetchCache(ctx, s.Addr, s.There, s.Spec.KeySize)
	if err == nil {
		err = fits(items, s.Spec)
	}
	if err == nil {
		err = fillWith(ctx, store, name, items)
	}
	if err == nil {
		r, err = store.Do(ctx, cache.Update(name, mark, []byte(node), 0))
		err = ruleError(r, err)
	}
	if err != nil {
		again, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
		defer cancel()
		_, undo := store.Do(again, cache.Del(name, mark))
		return 0, errors.Join(err, undo)
	}
	return len(items), nil
}

// fits looks at all items before the first one is written.
func fits(items []uwsgi.Item, s cache.Spec) error {
	if len(items) >= s.Items { // the mark is one too
		return fmt.Errorf("%d items and a mark do not fit: raise items= of cache %s", len(items), s.Name)
	}
	for _, i := range items {
		if len(i.Value) > s.BlockSize {
			return fmt.Errorf("%q has %d bytes: raise blocksize= of cache %s", i.Key, len(i.Value), s.Name)
		}
	}
	return nil
}

// fillWith writes the items. What is there already is newer, and stays.
func fillWith(ctx context.Context, to Store, name string, items []uwsgi.Item) error {
	var wg sync.WaitGroup
	var mu sync.Mutex
	var failed error
	now := time.Now()
	for w := range syncWriters {
		wg.Go(func() {
			for i := w; i < len(items); i += syncWriters {
				if err := fillItem(ctx, to, name, items[i], now); err != nil {
					mu.Lock()
					failed = err
					mu.Unlock()
					return
				}
			}
		})
	}
	wg.Wait()
	return failed
}

func fillItem(ctx context.Context, to Store, name string, i uwsgi.Item, now time.Time) error {
	var left time.Duration
	if i.Expires > 0 {
		if left = time.Unix(i.Expires, 0).Sub(now); left <= 0 {
			return nil
		}
	}
	o := cache.Set(name, i.Key, i.Value, left)
	if i.Number {
		r, err := to.Read(ctx, cache.Get(name, i.Key), true)
		if err != nil || r.Code == op.OK {
			return err
		}
		o = cache.Math(name, i.Key, cache.Inc, int64(binary.LittleEndian.Uint64(i.Value)), left) // others count already
	}
	r, err := to.Do(ctx, o)
	if err == nil && (r.Code == op.Exists || r.Code == op.NotNumber) {
		return nil
	}
	return ruleError(r, err)
}
