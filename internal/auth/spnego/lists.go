package spnego

import (
	"slices"
	"sync"
	"time"
)

// lists are what clients offered that were told to use Kerberos, until their next token on the same connection.
// Losing one makes some clients begin again, no more; so there may be few, and strangers can push out each other's.
type lists struct {
	mu   sync.Mutex
	kept map[string]list
}

type list struct {
	text []byte
	end  time.Time
}

const (
	mostLists   = 4096
	longestList = 1024 // bytes; real ones have about 50
	keepList    = time.Minute
)

func (l *lists) keep(conn string, text []byte, now time.Time) {
	if conn == "" || len(text) > longestList {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.kept == nil {
		l.kept = map[string]list{}
	}
	if _, there := l.kept[conn]; !there && len(l.kept) >= mostLists {
		for other := range l.kept { // begins anywhere
			delete(l.kept, other)
			break
		}
	}
	l.kept[conn] = list{slices.Clone(text), now.Add(keepList)}
}

// take gives the list of a connection once; nil if there is none.
func (l *lists) take(conn string, now time.Time) []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	k := l.kept[conn]
	delete(l.kept, conn)
	if !now.Before(k.end) {
		return nil
	}
	return k.text
}
