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
func (p *cacheParser) options() []option {
	return []option{
		{name: "cache2", help: "name=NAME,items=N[,blocksize=64K][,keysize=2048][,scope=cluster|node][,unavailable=closed|open]: a cache; the first one is the default", group: groupCaches, kind: kindList, priority: true, set: p.setCache},
		{name: "cache-sync", help: "HOST:PORT[,NAME]: take over the cache of that name from a uWSGI that still runs, once; without NAME the first one there goes into the first one here", group: groupCaches, kind: kindList, set: p.setCacheSync},
		{name: "add-cache-item", help: "[CACHE ]KEY=VALUE: an item that is in the cache from the start, unless its key is there", group: groupCaches, kind: kindList, set: p.setCacheItem},
		{name: "load-file-in-cache", help: "[CACHE ]FILE: what is in the file is an item from the start, under its path, unless that is there", group: groupCaches, kind: kindList, set: p.setCacheFile(false)},
		{name: "load-file-in-cache-gzip", help: "[CACHE ]FILE: the same, compressed", group: groupCaches, kind: kindList, set: p.setCacheFile(true)},
		{name: "check-cache", help: "answer GET with the item whose key is the request's URI, after the rules: yes for the first cache, or the name of one", group: groupCaches, kind: kindBool, set: p.setCheckCache},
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
	{name: "blocks", ignored: reasonSharedMemory},
	{name: "hash", ignored: reasonSharedMemory},
	{name: "hashsize", ignored: reasonSharedMemory},
	{name: "hash_size", ignored: reasonSharedMemory},
	{name: "lastmod", ignored: "cohort keeps no time of the last change"},
	{name: "store", ignored: "every cache is kept in the data directory, but for scope=node"},
	{name: "storesync", ignored: reasonAlwaysSynced},
	{name: "store_sync", ignored: reasonAlwaysSynced},
	{name: "store_delete", ignored: reasonNoStoreFile},
	{name: "storedelete", ignored: reasonNoStoreFile},
	{name: "node", ignored: reasonReplicated},
	{name: "nodes", ignored: reasonReplicated},
	{name: "sync", ignored: reasonReplicated},
	{name: "udp", ignored: reasonReplicated},
	{name: "udp_server", ignored: reasonReplicated},
	{name: "udp_servers", ignored: reasonReplicated},
	{name: "udpserver", ignored: reasonReplicated},
	{name: "udpservers", ignored: reasonReplicated},
	{name: "math_initial", ignored: "numbers start from 0"},
	{name: "ignore_full", ignored: reasonCacheFull},
	{name: "purge_lru", ignored: reasonCacheFull},
	{name: "lru", ignored: reasonCacheFull},
	{name: "sweep_on_full", ignored: reasonCacheFull},
	{name: "clear_on_full", ignored: reasonCacheFull},
	{name: "lazy_expire", ignored: reasonExpiry},
	{name: "lazy", ignored: reasonExpiry},
	{name: "no_expire", ignored: reasonExpiry},
}

const (
	reasonSharedMemory = "it lays out shared memory, which cohort does not use"
	reasonAlwaysSynced = "every change is on disk before it is answered"
	reasonNoStoreFile  = "a file of uWSGI's is neither read nor deleted"
	reasonReplicated   = "caches are replicated over the cluster by themselves"
	reasonCacheFull    = "a full cache refuses new items"
	reasonExpiry       = "an item is gone when its time is over, and never seen again"
)

func (p *cacheParser) setCache(e entry) error {
	pairs, err := parsePairs(e.value)
	if err != nil {
		return err
	}
	spec := cache.Spec{BlockSize: cache.DefaultBlockSize, KeySize: cache.DefaultKeySize}
	var errs []error
	for _, kv := range pairs {
		errs = append(errs, p.setCacheKey(&spec, e, kv))
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	switch {
	case spec.Name == "":
		return errors.New("name= is missing: write name=NAME,items=N")
	case spec.Items == 0:
		return errors.New("items= is missing: write name=NAME,items=N")
	case slices.ContainsFunc(p.config.Caches, func(c cache.Spec) bool { return c.Name == spec.Name }):
		return fmt.Errorf("there is a cache %q already", spec.Name)
	}
	if err := p.applyBitmap(&spec, e, pairs); err != nil {
		return err
	}
	p.config.Caches = append(p.config.Caches, spec)
	return spec.Check()
}

func (p *cacheParser) setCacheKey(spec *cache.Spec, e entry, kv keyValue) (err error) {
	switch kv.key {
	case "name":
		err = setName(&spec.Name)(entry{value: kv.value})
	case "items", "max_items", "maxitems":
		spec.Items, err = parseIntInRange(kv.value, 1, cache.MaxItems)
	case "blocksize":
		spec.BlockSize, err = parseSize(kv.value, cache.MaxBlockSize)
	case "keysize", "key_size":
		spec.KeySize, err = parseSize(kv.value, cache.MaxKeySize)
	case "scope":
		err = setChoice(&spec.Node, "cluster", "node")(entry{value: kv.value})
	case "unavailable":
		err = setChoice(&spec.Open, "closed", "open")(entry{value: kv.value})
	case "blocks", "bitmap": // applyBitmap
	default:
		return p.otherCacheKey(e, kv.key)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", kv.key, err)
	}
	return nil
}

// applyBitmap lets a value be as long as all blocks together where there is a bitmap of them. As in uWSGI (core/cache.c) the
// key alone asks for that, whatever its value.
func (p *cacheParser) applyBitmap(spec *cache.Spec, e entry, pairs []keyValue) (err error) {
	given := map[string]string{}
	for _, kv := range pairs {
		given[kv.key] = kv.value
	}
	blocks := spec.Items
	switch text, counted := given["blocks"]; {
	case given["bitmap"] == "" && counted:
		return p.otherCacheKey(e, "blocks")
	case given["bitmap"] == "":
		return nil
	case counted:
		if blocks, err = parseIntInRange(text, 1, math.MaxInt32); err != nil {
			return fmt.Errorf("blocks: %w", err)
		}
	}
	all, reason := spec.BlockSize*blocks, "all its blocks together"
	if all > cache.MaxBlockSize {
		all, reason = cache.MaxBlockSize, "the most that a cache has here"
	}
	spec.BlockSize = all
	p.notice(e.position, "cache2: with bitmap a value of %s may have up to %d bytes, %s", quoteName(spec.Name), all, reason)
	return nil
}

func (p *cacheParser) otherCacheKey(e entry, key string) error {
	names := make([]string, 0, len(cacheKeys))
	for _, k := range cacheKeys {
		if k.name == key {
			p.noticeOnce("cache2 "+key, e.position, "cache2: %s has no effect: %s", key, k.ignored)
			return nil
		}
		names = append(names, k.name)
	}
	if suggestion, found := suggestName(key, names); found {
		return fmt.Errorf("%s is no key of a cache: did you mean %s?", quoteName(key), suggestion)
	}
	return fmt.Errorf("%s is no key of a cache: there are name, items, blocksize, keysize, scope and unavailable", quoteName(key))
}

// setCacheFile reads [CACHE ]FILE.
func (p *cacheParser) setCacheFile(zipped bool) func(entry) error {
	return func(e entry) error {
		preset := routercache.Preset{Key: e.value, Where: e.position.String()}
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
		p.config.Pages.Presets = append(p.config.Pages.Presets, preset)
		return err
	}
}

// setCacheItem reads [CACHE ]KEY=VALUE: as in uWSGI a blank before the = ends the name of the cache.
func (p *cacheParser) setCacheItem(e entry) error {
	key, value, ok := strings.Cut(e.value, "=")
	if !ok {
		return errors.New("it needs [CACHE ]KEY=VALUE")
	}
	preset := routercache.Preset{Key: key, Value: value, Where: e.position.String()}
	if cache, rest, named := strings.Cut(key, " "); named {
		preset.Cache, preset.Key = cache, rest
	}
	p.config.Pages.Presets = append(p.config.Pages.Presets, preset)
	return nil
}

func (p *cacheParser) setCheckCache(e entry) error {
	switch strings.ToLower(e.value) {
	case "false", "off", "no", "0":
		p.config.Pages.Check = nil
		return nil
	case "true", "on", "yes", "1", "":
		e.value = ""
	}
	p.config.Pages.Check = &routercache.CheckOption{Cache: e.value, Where: e.position.String()}
	return nil
}
