package spnego

import (
	"slices"
	"sync"
	"time"
)

// mechListCache stores, per connection, the SPNEGO mechanism list of a client that was asked to use Kerberos, until its
// next token arrives. Losing an entry only makes some clients restart the negotiation, so the cache is small and
// unauthenticated clients may evict each other's entries.
type mechListCache struct {
	mu      sync.Mutex
	entries map[string]mechListEntry
}

type mechListEntry struct {
	encoded []byte
	expires time.Time
}

const (
	maxMechLists     = 4096
	maxMechListBytes = 1024 // real lists have about 50 bytes
	mechListTTL      = time.Minute
)

func (l *mechListCache) put(conn string, text []byte, now time.Time) {
	if conn == "" || len(text) > maxMechListBytes {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if l.entries == nil {
		l.entries = map[string]mechListEntry{}
	}

	if _, exists := l.entries[conn]; !exists && len(l.entries) >= maxMechLists {
		for other := range l.entries { // evict a random entry
			delete(l.entries, other)
			break
		}
	}
	l.entries[conn] = mechListEntry{slices.Clone(text), now.Add(mechListTTL)}
}

// take removes and returns the mechanism list of a connection. It returns nil if there is none or it has expired.
func (l *mechListCache) take(conn string, now time.Time) []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	k := l.entries[conn]
	delete(l.entries, conn)
	if !now.Before(k.expires) {
		return nil
	}
	return k.encoded
}
