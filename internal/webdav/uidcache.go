package webdav

import (
	"errors"
	"io/fs"
	"sync"
	"time"
)

// maxCachedUIDs limits the size of the uidCache across all collections.
const maxCachedUIDs = 200_000

// uidCache caches the UIDs of address book and calendar objects for as long as their ETags are unchanged.
type uidCache struct {
	mu          sync.Mutex
	collections map[string]map[string]taggedUID // by the collection's lock key, then by file name
	count       int
}

// taggedUID is the UID of an object at a given ETag. uid is empty for an invalid object.
type taggedUID struct{ tag, uid string }

func (m *uidCache) get(key string) map[string]taggedUID {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.collections[key]
}

func (m *uidCache) put(key string, uids map[string]taggedUID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.count += len(uids) - len(m.collections[key])
	if m.collections == nil || m.count > maxCachedUIDs {
		m.collections = map[string]map[string]taggedUID{}
		m.count = len(uids)
	}
	m.collections[key] = uids
}

// scanUIDs returns the current UID of every object in a collection, including those written by other nodes or programs.
// It reads only the files that have changed.
func (c *davRequest) scanUIDs(k *collectionType, dir string) (map[string]taggedUID, error) {
	entries, err := c.listObjects(dir)
	if err != nil {
		return nil, err
	}
	known := c.s.uids.get(c.lockKey(dir))
	now := make(map[string]taggedUID, len(entries))
	for _, e := range entries {
		if prev, ok := known[e.base]; ok && prev.tag == e.tag {
			now[e.base] = prev
			continue
		}
		start := time.Now()
		data, info, err := c.readObject(join(dir, e.base))
		if errors.Is(err, fs.ErrNotExist) {
			continue // deleted concurrently
		}
		if err != nil {
			return nil, err
		}
		_, uid, _ := k.parse(data) // an invalid object has no UID
		tag := entityTag(info)
		if at := info.ModTime(); at.After(start.Add(-mtimeGranularity)) && time.Until(at) < mtimeGranularity {
			tag = unstableTag // too recent to cache: read it again next time
		}
		now[e.base] = taggedUID{tag, uid}
	}
	c.s.uids.put(c.lockKey(dir), now)
	return now, nil
}
