package auth

import "time"

// expiring is a map of bounded size whose entries end by themselves. Who uses it locks it.
type expiring[K comparable, V any] struct {
	most    int
	entries map[K]ending[V]
}

type ending[V any] struct {
	value V
	end   time.Time
}

func newExpiring[K comparable, V any](most int) expiring[K, V] {
	return expiring[K, V]{most, map[K]ending[V]{}}
}

func (m *expiring[K, V]) get(key K, now time.Time) (value V, ok bool) {
	e, ok := m.entries[key]
	if !ok || !now.Before(e.end) {
		return value, false
	}
	return e.value, true
}

// put makes room where there is none, at the cost of the one of a few entries, picked at random, that ends
// first: so a flood of short-lived entries throws out its like.
func (m *expiring[K, V]) put(key K, value V, end time.Time) {
	if _, there := m.entries[key]; !there && len(m.entries) >= m.most {
		m.evict()
	}
	m.entries[key] = ending[V]{value, end}
}

func (m *expiring[K, V]) evict() {
	const few = 8
	var victim K
	var first time.Time
	n := 0
	for key, e := range m.entries { // begins anywhere
		if n == 0 || e.end.Before(first) {
			victim, first = key, e.end
		}
		if n++; n == few {
			break
		}
	}
	delete(m.entries, victim)
}

func (m *expiring[K, V]) len() int { return len(m.entries) }
