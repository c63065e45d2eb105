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
	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/gateway/uwsgi"
)

const (
	importTimeout = time.Minute // per cache; on a cold start, requests wait for the import
	importWriters = 64          // concurrent writes are batched into one raft entry
)

// ImportSource describes a cache to import from a running uWSGI server.
type ImportSource struct {
	Addr       string
	RemoteName string // cache name in uWSGI; empty for its first cache
	Cache      string // name of the local cache
	Spec       cache.Spec
}

// Import copies caches from running uWSGI servers (the cache-sync option), once per cluster. node is this node's name.
// A failed import is logged and tried again at the next start.
func (svc *Service) Import(ctx context.Context, sources []ImportSource, node string) {
	for _, s := range sources {
		importCtx, cancel := context.WithTimeout(ctx, importTimeout)
		count, err := svc.importCache(importCtx, s, node)
		cancel()
		switch {
		case err != nil:
			svc.log.Error("failed to import cache; will retry at next start", "cache", s.Cache, "from", s.Addr, "err", err)
		case count >= 0:
			svc.log.Info("imported cache", "cache", s.Cache, "from", s.Addr, "items", count)
		}
	}
}

// importCache imports one cache and returns the number of items. Only the first node that stores a marker item in the
// cache performs the import; for all others, now or later, count is -1.
func (svc *Service) importCache(ctx context.Context, s ImportSource, node string) (count int, err error) {
	store, name, _ := svc.find(s.Cache)
	marker := "cache-sync " + s.Addr
	r, err := store.Do(ctx, cache.Set(name, marker, []byte(node), 2*importTimeout)) // expires if this node dies during the import
	if r.Code == op.Exists && err == nil {
		return -1, nil
	}

	if err = ruleError(r, err); err != nil {
		return 0, err
	}

	items, err := gateway.FetchCache(ctx, s.Addr, s.RemoteName, s.Spec.KeySize)
	if err == nil {
		err = checkCapacity(items, len(marker)+len(node), s.Spec)
	}
	if err == nil {
		err = storeItems(ctx, store, name, items)
	}
	if err == nil {
		r, err = store.Do(ctx, cache.Update(name, marker, []byte(node), 0))
		err = ruleError(r, err)
	}
	if err != nil {
		cleanupCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
		defer cancel()
		_, undo := store.Do(cleanupCtx, cache.Del(name, marker))
		return 0, errors.Join(err, undo)
	}
	return len(items), nil
}

// checkCapacity verifies that all items fit into the cache, before any is written.
func checkCapacity(items []uwsgi.Item, markerBytes int, s cache.Spec) error {
	if len(items) >= s.Items { // the marker is an item too
		return fmt.Errorf("%d items plus the import marker do not fit; increase items= of cache %s", len(items), s.Name)
	}

	total := int64(markerBytes)
	for _, i := range items {
		if len(i.Value) > s.BlockSize {
			return fmt.Errorf("value of %q has %d bytes; increase blocksize= of cache %s", i.Key, len(i.Value), s.Name)
		}
		total += int64(len(i.Key) + len(i.Value))
	}

	if total > s.ByteLimit() {
		return fmt.Errorf("the items and the import marker have %d bytes; increase maxbytes= of cache %s", total, s.Name)
	}
	return nil
}

// storeItems writes the items concurrently. Existing items are newer and are kept.
func storeItems(ctx context.Context, to Store, name string, items []uwsgi.Item) error {
	initial, err := mathInitial(ctx, to, name)
	if err != nil {
		return err
	}

	var wg sync.WaitGroup
	var mu sync.Mutex
	var failed error
	now := time.Now()
	for w := range importWriters {
		wg.Go(func() {
			for i := w; i < len(items); i += importWriters {
				if err := storeItem(ctx, to, name, items[i], initial, now); err != nil {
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

// mathInitial returns the math_initial that is in effect for a cache.
func mathInitial(ctx context.Context, s Store, name string) (int64, error) {
	r, err := s.Read(ctx, cache.List(), true)
	infos, _ := cache.ParseList(r.Bytes)
	for _, i := range infos {
		if i.Spec.Name == name {
			return i.Spec.MathInitial, err
		}
	}
	return 0, err
}

// storeItem writes one item. initial is the cache's math_initial, which an imported number already includes.
func storeItem(ctx context.Context, to Store, name string, i uwsgi.Item, initial int64, now time.Time) error {
	var ttl time.Duration
	if i.Expires > 0 {
		if ttl = time.Unix(i.Expires, 0).Sub(now); ttl <= 0 {
			return nil
		}
	}

	o := cache.Set(name, i.Key, i.Value, ttl)
	if i.Number {
		r, err := to.Read(ctx, cache.Get(name, i.Key), true)
		if err != nil || r.Code == op.OK {
			return err
		}
		o = cache.Math(name, i.Key, cache.Inc, int64(binary.LittleEndian.Uint64(i.Value))-initial, ttl) // add, because other nodes may be incrementing already
	}

	r, err := to.Do(ctx, o)
	if err == nil && (r.Code == op.Exists || r.Code == op.NotNumber) {
		return nil
	}
	return ruleError(r, err)
}
