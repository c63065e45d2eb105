package webdav

import (
	"errors"
	"io/fs"
	"sync"
	"time"

	"github.com/cohortd/cohort/internal/webdav/vobject"
)

// maxCachedUIDs limits the size of the uidCache across all collections.
const maxCachedUIDs = 200_000

// uidCache caches the UIDs of address book objects for as long as their ETags are unchanged.
type uidCache struct {
	mu          sync.Mutex
	collections map[string]map[string]taggedUID // by the collection's lock key, then by file name
	count       int
}

// taggedUID is the UID of an object at a given ETag. uid is empty for an invalid object.
type taggedUID struct{ tag, uid string }

func (c *uidCache) get(key string) map[string]taggedUID {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.collections[key]
}

func (c *uidCache) put(key string, uids map[string]taggedUID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.count += len(uids) - len(c.collections[key])
	if c.collections == nil || c.count > maxCachedUIDs {
		c.collections = map[string]map[string]taggedUID{}
		c.count = len(uids)
	}
	c.collections[key] = uids
}

// scanUIDs returns the current UID of every object in a collection, including those written by other nodes or programs.
// It reads only the files that have changed.
func (d *davRequest) scanUIDs(dir string) (map[string]taggedUID, error) {
	entries, err := d.listObjects(dir)
	if err != nil {
		return nil, err
	}

	known := d.s.uids.get(d.lockKey(dir))
	now := make(map[string]taggedUID, len(entries))
	for _, version := range entries {
		if prev, ok := known[version.base]; ok && prev.tag == version.tag {
			now[version.base] = prev
			continue
		}

		start := time.Now()
		data, info, err := d.readObject(join(dir, version.base))
		if errors.Is(err, fs.ErrNotExist) {
			continue // deleted concurrently
		}
		if err != nil {
			return nil, err
		}

		_, uid, _ := vobject.ParseCard(data) // an invalid object has no UID
		tag := entityTag(info)
		if at := info.ModTime(); at.After(start.Add(-mtimeGranularity)) && time.Until(at) < mtimeGranularity {
			tag = unstableTag // too recent to cache: read it again next time
		}
		now[version.base] = taggedUID{tag, uid}
	}

	d.s.uids.put(d.lockKey(dir), now)
	return now, nil
}
