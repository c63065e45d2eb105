package config

import (
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"

	"github.com/cohortd/cohort/cachefsm/cache"
	routercache "github.com/cohortd/cohort/internal/actions/cache"
)

// cacheParser parses the options for caches.
type cacheParser struct {
	*parserState
}

// options returns the option definitions for caches.
func (r *cacheParser) options() []option {
	return []option{
		{name: "cache2", help: "name=NAME,items=N[,blocksize=64K][,keysize=2048][,scope=cluster|node][,unavailable=closed|open]: a cache; the first one is the default", group: groupCaches, kind: list, first: true, set: r.setCache},
		{name: "cache-sync", help: "HOST:PORT[,NAME]: take over the cache of that name from a uWSGI that still runs, once; without NAME the first one there goes into the first one here", group: groupCaches, kind: list, set: r.setCacheSync},
		{name: "add-cache-item", help: "[CACHE ]KEY=VALUE: an item that is in the cache from the start, unless its key is there", group: groupCaches, kind: list, set: r.setCacheItem},
		{name: "load-file-in-cache", help: "[CACHE ]FILE: what is in the file is an item from the start, under its path, unless that is there", group: groupCaches, kind: list, set: r.setCacheFile(false)},
		{name: "load-file-in-cache-gzip", help: "[CACHE ]FILE: the same, compressed", group: groupCaches, kind: list, set: r.setCacheFile(true)},
		{name: "check-cache", help: "answer GET with the item whose key is the request's URI, after the rules: yes for the first cache, or the name of one", group: groupCaches, kind: yesNo, set: r.setCheckCache},
	}
}

// cacheKeys is what cache2 takes. A text says why a key of uWSGI's has no effect here.
var cacheKeys = []struct{ name, ignored string }{
	{name: "name"},
	{name: "items"},
	{name: "max_items"},
	{name: "maxitems"},
	{name: "blocksize"},
	{name: "keysize"},
	{name: "key_size"},
	{name: "bitmap"},
	{name: "scope"},
	{name: "unavailable"},
	{name: "blocks", ignored: memoryKey},
	{name: "hash", ignored: memoryKey},
	{name: "hashsize", ignored: memoryKey},
	{name: "hash_size", ignored: memoryKey},
	{name: "lastmod", ignored: "cohort keeps no time of the last change"},
	{name: "store", ignored: "every cache is kept in the data directory, but for scope=node"},
	{name: "storesync", ignored: syncKey},
	{name: "store_sync", ignored: syncKey},
	{name: "store_delete", ignored: deleteKey},
	{name: "storedelete", ignored: deleteKey},
	{name: "node", ignored: replicationKey},
	{name: "nodes", ignored: replicationKey},
	{name: "sync", ignored: replicationKey},
	{name: "udp", ignored: replicationKey},
	{name: "udp_server", ignored: replicationKey},
	{name: "udp_servers", ignored: replicationKey},
	{name: "udpserver", ignored: replicationKey},
	{name: "udpservers", ignored: replicationKey},
	{name: "math_initial", ignored: "numbers start from 0"},
	{name: "ignore_full", ignored: fullKey},
	{name: "purge_lru", ignored: fullKey},
	{name: "lru", ignored: fullKey},
	{name: "sweep_on_full", ignored: fullKey},
	{name: "clear_on_full", ignored: fullKey},
	{name: "lazy_expire", ignored: expiryKey},
	{name: "lazy", ignored: expiryKey},
	{name: "no_expire", ignored: expiryKey},
}

const (
	memoryKey      = "it lays out shared memory, which cohort does not use"
	syncKey        = "every change is on disk before it is answered"
	deleteKey      = "a file of uWSGI's is neither read nor deleted"
	replicationKey = "caches are replicated over the cluster by themselves"
	fullKey        = "a full cache refuses new items"
	expiryKey      = "an item is gone when its time is over, and never seen again"
)

func (r *cacheParser) setCache(e entry) error {
	pairs, err := parsePairs(e.value)
	if err != nil {
		return err
	}
	spec := cache.Spec{BlockSize: cache.DefaultBlockSize, KeySize: cache.DefaultKeySize}
	var errs []error
	for _, p := range pairs {
		errs = append(errs, r.setCacheKey(&spec, e, p))
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	switch {
	case spec.Name == "":
		return errors.New("name= is missing: write name=NAME,items=N")
	case spec.Items == 0:
		return errors.New("items= is missing: write name=NAME,items=N")
	case slices.ContainsFunc(r.config.Caches, func(c cache.Spec) bool { return c.Name == spec.Name }):
		return fmt.Errorf("there is a cache %q already", spec.Name)
	}
	if err := r.spanBlocks(&spec, e, pairs); err != nil {
		return err
	}
	r.config.Caches = append(r.config.Caches, spec)
	return spec.Check()
}

func (r *cacheParser) setCacheKey(spec *cache.Spec, e entry, p pair) (err error) {
	switch p.key {
	case "name":
		err = word(&spec.Name)(entry{value: p.value})
	case "items", "max_items", "maxitems":
		spec.Items, err = parseCount(p.value, 1, cache.MaxItems)
	case "blocksize":
		spec.BlockSize, err = parseSize(p.value, cache.MaxBlockSize)
	case "keysize", "key_size":
		spec.KeySize, err = parseSize(p.value, cache.MaxKeySize)
	case "scope":
		err = choice(&spec.Node, "cluster", "node")(entry{value: p.value})
	case "unavailable":
		err = choice(&spec.Open, "closed", "open")(entry{value: p.value})
	case "blocks", "bitmap": // spanBlocks
	default:
		return r.otherCacheKey(e, p.key)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", p.key, err)
	}
	return nil
}

// spanBlocks lets a value be as long as all blocks together where there is a bitmap of them. As in uWSGI (core/cache.c) the
// key alone asks for that, whatever its value.
func (r *cacheParser) spanBlocks(spec *cache.Spec, e entry, pairs []pair) (err error) {
	given := map[string]string{}
	for _, p := range pairs {
		given[p.key] = p.value
	}
	blocks := spec.Items
	switch text, counted := given["blocks"]; {
	case given["bitmap"] == "" && counted:
		return r.otherCacheKey(e, "blocks")
	case given["bitmap"] == "":
		return nil
	case counted:
		if blocks, err = parseCount(text, 1, math.MaxInt32); err != nil {
			return fmt.Errorf("blocks: %w", err)
		}
	}
	all, why := spec.BlockSize*blocks, "all its blocks together"
	if all > cache.MaxBlockSize {
		all, why = cache.MaxBlockSize, "the most that a cache has here"
	}
	spec.BlockSize = all
	r.notice(e.place, "cache2: with bitmap a value of %s may have up to %d bytes, %s", quoteName(spec.Name), all, why)
	return nil
}

func (r *cacheParser) otherCacheKey(e entry, key string) error {
	names := make([]string, 0, len(cacheKeys))
	for _, k := range cacheKeys {
		if k.name == key {
			r.noticeOnce("cache2 "+key, e.place, "cache2: %s has no effect: %s", key, k.ignored)
			return nil
		}
		names = append(names, k.name)
	}
	if near, found := nearest(key, names); found {
		return fmt.Errorf("%s is no key of a cache: did you mean %s?", quoteName(key), near)
	}
	return fmt.Errorf("%s is no key of a cache: there are name, items, blocksize, keysize, scope and unavailable", quoteName(key))
}

// setCacheFile reads [CACHE ]FILE.
func (r *cacheParser) setCacheFile(zipped bool) func(entry) error {
	return func(e entry) error {
		preset := routercache.Preset{Key: e.value, Where: e.place.String()}
		if cache, path := cutWord(e.value); path != "" {
			preset.Cache, preset.Key = cache, path
		}
		data, err := os.ReadFile(preset.Key)
		if err == nil && len(data) == 0 {
			err = errors.New("the file is empty")
		}
		if zipped {
			data = routercache.Compressed(data)
		}
		preset.Value = string(data)
		r.config.Pages.Presets = append(r.config.Pages.Presets, preset)
		return err
	}
}

// setCacheItem reads [CACHE ]KEY=VALUE: as in uWSGI a blank before the = ends the name of the cache.
func (r *cacheParser) setCacheItem(e entry) error {
	key, value, ok := strings.Cut(e.value, "=")
	if !ok {
		return errors.New("it needs [CACHE ]KEY=VALUE")
	}
	preset := routercache.Preset{Key: key, Value: value, Where: e.place.String()}
	if cache, rest, named := strings.Cut(key, " "); named {
		preset.Cache, preset.Key = cache, rest
	}
	r.config.Pages.Presets = append(r.config.Pages.Presets, preset)
	return nil
}

func (r *cacheParser) setCheckCache(e entry) error {
	switch strings.ToLower(e.value) {
	case "false", "off", "no", "0":
		r.config.Pages.Check = nil
		return nil
	case "true", "on", "yes", "1", "":
		e.value = ""
	}
	r.config.Pages.Check = &routercache.CheckOption{Cache: e.value, Where: e.place.String()}
	return nil
}
