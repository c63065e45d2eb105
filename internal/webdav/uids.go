package webdav

import (
	"errors"
	"io/fs"
	"sync"
	"time"
)

// mostUIDs bounds what is remembered of all books.
const mostUIDs = 200_000

// uidMemory remembers the UIDs of entries as long as their files stay the same.
type uidMemory struct {
	mu    sync.Mutex
	books map[string]map[string]taggedUID // by the key of a book and the name in it
	count int
}

// taggedUID is the UID of an entry with one tag; empty: it has none.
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

// uids gives the UID of each entry as it is now, whoever wrote it. Only files that changed are read.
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
			continue // it went meanwhile
		}
		if err != nil {
			return nil, err
		}
		_, uid, _ := k.read(data) // what is no entry has no UID
		tag := entityTag(info)
		if at := info.ModTime(); at.After(began.Add(-tick)) && time.Until(at) < tick {
			tag = unsettled // it is read again
		}
		now[e.base] = taggedUID{tag, uid}
	}
	c.s.uids.keep(c.key(dir), now)
	return now, nil
}
