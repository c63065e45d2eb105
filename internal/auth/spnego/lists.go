package spnego

import (
	"slices"
	"sync"
	"time"
)

// mechListCache are what clients offered that were told to use Kerberos, until their next token on the same connection.
// Losing one makes some clients begin again, no more; so there may be few, and strangers can push out each other's.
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
	maxMechListBytes = 1024 // bytes; real ones have about 50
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
		for other := range l.entries { // begins anywhere
			delete(l.entries, other)
			break
		}
	}
	l.entries[conn] = mechListEntry{slices.Clone(text), now.Add(mechListTTL)}
}

// take gives the list of a connection once; nil if there is none.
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
