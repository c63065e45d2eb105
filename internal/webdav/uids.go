package webdav

import (
	"errors"
	"io/fs"
	"sync"
	"time"
)

// maxCachedUIDs limits the size of the uidCache across all collections.
const mostUIDs = 200_000

// uidCache caches the UIDs of address book and calendar objects for as long as their ETags are unchanged.
type uidMemory struct {
	mu    sync.Mutex
	books map[string]map[string]taggedUID // by the collection's lock key, then by file name
	count int
}

// taggedUID is the UID of an object at a given ETag. uid is empty for an invalid object.
type taggedUID struct{ tag, uid string }

func (m *uidMemory) of(key string) map[string]taggedUID {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.books[key]
}

func (m *uidMemory) keep(key string, uids map[string]taggedUID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.count += len(uids) - len(m.books[key])
	if m.books == nil || m.count > mostUIDs {
		m.books, m.count = map[string]map[string]taggedUID{}, len(uids)
	}
	m.books[key] = uids
}

// scanUIDs returns the current UID of every object in a collection, including those written by other nodes or programs.
// It reads only the files that have changed.
func (c *call) uids(k *bookKind, dir string) (map[string]taggedUID, error) {
	entries, err := c.contents(dir)
	if err != nil {
		return nil, err
	}
	known, now := c.s.uids.of(c.key(dir)), make(map[string]taggedUID, len(entries))
	for _, e := range entries {
		if was, ok := known[e.base]; ok && was.tag == e.tag {
			now[e.base] = was
			continue
		}
		began := time.Now()
		data, info, err := c.readEntry(join(dir, e.base))
		if errors.Is(err, fs.ErrNotExist) {
			continue // deleted concurrently
		}
		if err != nil {
			return nil, err
		}
		_, uid, _ := k.read(data) // an invalid object has no UID
		tag := entityTag(info)
		if at := info.ModTime(); at.After(began.Add(-tick)) && time.Until(at) < tick {
			tag = unsettled // too recent to cache: read it again next time
		}
		now[e.base] = taggedUID{tag, uid}
	}
	c.s.uids.keep(c.key(dir), now)
	return now, nil
}
