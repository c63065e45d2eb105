package auth

import "time"

// ttlMap is a size-limited map whose entries expire. It is not safe for concurrent use.
type ttlMap[K comparable, V any] struct {
	maxEntries int
	entries    map[K]ttlEntry[V]
}

type ttlEntry[V any] struct {
	value   V
	expires time.Time
}

func newTTLMap[K comparable, V any](limit int) ttlMap[K, V] {
	return ttlMap[K, V]{limit, map[K]ttlEntry[V]{}}
}

func (m *ttlMap[K, V]) get(key K, now time.Time) (value V, ok bool) {
	e, ok := m.entries[key]
	if !ok || !now.Before(e.expires) {
		return value, false
	}
	return e.value, true
}

// put stores a value until end. If the map is full, put samples a few entries at random and evicts the one that expires
// first, so a flood of short-lived entries mostly evicts other short-lived entries.
func (m *ttlMap[K, V]) put(key K, value V, end time.Time) {
	if _, exists := m.entries[key]; !exists && len(m.entries) >= m.maxEntries {
		m.evict()
	}
	m.entries[key] = ttlEntry[V]{value, end}
}

func (m *ttlMap[K, V]) evict() {
	const few = 8
	var victim K
	var first time.Time
	n := 0
	for key, e := range m.entries { // map iteration starts at a random entry
		if n == 0 || e.expires.Before(first) {
			victim = key
			first = e.expires
		}
		if n++; n == few {
			break
		}
	}
	delete(m.entries, victim)
}

func (m *ttlMap[K, V]) len() int { return len(m.entries) }
