package davlock

import (
	"cmp"
	"container/heap"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"
)

// Lock is one write lock (RFC 4918, 6).
type Lock struct {
	Token     string        `json:"Token"`     // a URI
	Path      string        `json:"Path"`      // key of what is locked
	Href      string        `json:"Href"`      // the same as the client named it, for other clients to see
	Deep      bool          `json:"Deep"`      // everything below is locked, too
	Shared    bool          `json:"Shared"`    // others may share it
	Owner     string        `json:"Owner"`     // XML with which the client says who it is
	Principal string        `json:"Principal"` // name of the user; empty: nobody was asked
	TTL       time.Duration `json:"TTL"`       // as granted last
	Expires   time.Time     `json:"Expires"`
}

// How many locks there may be; clients that forget to unlock must not take all memory.
const (
	Most            = 100_000
	MostOfPrincipal = 1000
	mostText        = 256 << 20 // bytes in all of them
)

func (l *Lock) text() int {
	return len(l.Token) + len(l.Path) + len(l.Href) + len(l.Owner) + len(l.Principal)
}

// Covers says whether the path is locked by l.
func (l *Lock) Covers(path string) bool { return l.Path == path || l.Deep && IsBelow(l.Path, path) }

// Set is locks, found by token and by path. It knows no clock: Expire takes away what has ended. A path is segments
// between slashes; what is below a collection begins with its path and a slash.
type Set struct {
	byToken   map[string]*member
	byPath    map[string][]*member // in the order of their tokens
	within    map[string]int       // locks at or below a path
	principal map[string]int
	text      int
	due       queue
}

// member is a lock in a Set. The lock is never changed, only replaced.
type member struct {
	*Lock
	at int // in the queue
}

// NewSet makes an empty one.
func NewSet() *Set {
	return &Set{byToken: map[string]*member{}, byPath: map[string][]*member{}, within: map[string]int{}, principal: map[string]int{}}
}

// Len is how many locks there are.
func (s *Set) Len() int { return len(s.byToken) }

// All gives every lock, in no order.
func (s *Set) All() iter.Seq[*Lock] {
	return func(yield func(*Lock) bool) {
		for m := range maps.Values(s.byToken) {
			if !yield(m.Lock) {
				return
			}
		}
	}
}

// Expire takes away what has ended by now.
func (s *Set) Expire(now time.Time) {
	for len(s.due) > 0 && !now.Before(s.due[0].Expires) {
		s.remove(s.due[0])
	}
}

// HasRoom says whether one more lock may come.
func (s *Set) HasRoom(l Lock) bool {
	return len(s.byToken) < Most && s.principal[l.Principal] < MostOfPrincipal && s.text+l.text() <= mostText
}

// Put adds a lock, in place of the one with its token.
func (s *Set) Put(l Lock) {
	s.Remove(l.Token)
	m := &member{Lock: &l}
	s.byToken[l.Token] = m
	i, _ := slices.BinarySearchFunc(s.byPath[l.Path], l.Token, func(m *member, token string) int { return strings.Compare(m.Token, token) })
	s.byPath[l.Path] = slices.Insert(s.byPath[l.Path], i, m)
	s.principal[l.Principal]++
	s.text += l.text()
	for path := range upwards(l.Path) {
		s.within[path]++
	}
	heap.Push(&s.due, m)
}

// Remove takes a lock away, if there is one of that token.
func (s *Set) Remove(token string) {
	if m := s.byToken[token]; m != nil {
		s.remove(m)
	}
}

func (s *Set) remove(m *member) {
	delete(s.byToken, m.Token)
	if same := slices.DeleteFunc(s.byPath[m.Path], func(o *member) bool { return o == m }); len(same) > 0 {
		s.byPath[m.Path] = same
	} else {
		delete(s.byPath, m.Path)
	}
	decrease(s.principal, m.Principal)
	s.text -= m.text()
	for path := range upwards(m.Path) {
		decrease(s.within, path)
	}
	heap.Remove(&s.due, m.at)
}

func decrease(counts map[string]int, key string) {
	if counts[key]--; counts[key] == 0 {
		delete(counts, key)
	}
}

// upwards gives the path and every collection above it.
func upwards(path string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for yield(path) {
			slash := strings.LastIndexByte(path, '/')
			if slash < 0 {
				return
			}
			path = path[:slash]
		}
	}
}

// IsBelow says whether other is in the collection of the path, at any depth.
func IsBelow(path, other string) bool {
	return len(other) > len(path) && other[len(path)] == '/' && other[:len(path)] == path
}

// Find gives the lock of a token, if it covers the path.
func (s *Set) Find(token, path string) (l Lock, ok bool) {
	m := s.byToken[token]
	if m == nil || !m.Covers(path) {
		return l, false
	}
	return *m.Lock, true
}

// Covering are the locks that lock the path.
func (s *Set) Covering(path string) (found []Lock) {
	if len(s.byToken) == 0 {
		return nil
	}
	for up := range upwards(path) {
		for _, m := range s.byPath[up] {
			if m.Deep || up == path {
				found = append(found, *m.Lock)
			}
		}
	}
	return found
}

// Below are the locks that begin below the path, in the order of their paths.
func (s *Set) Below(path string) (found []Lock) {
	if s.within[path] == len(s.byPath[path]) {
		return nil
	}
	for _, m := range s.byToken {
		if IsBelow(path, m.Path) {
			found = append(found, *m.Lock)
		}
	}
	slices.SortFunc(found, func(a, b Lock) int {
		return cmp.Or(strings.Compare(a.Path, b.Path), strings.Compare(a.Token, b.Token))
	})
	return found
}

// Under are the locks that go when what is at the path goes: those below it, and with self its own.
func (s *Set) Under(path string, self bool) []Lock {
	found := s.Below(path)
	if self {
		for _, m := range s.byPath[path] {
			found = append(found, *m.Lock)
		}
	}
	return found
}

// Conflicts are the locks that l cannot be beside.
func (s *Set) Conflicts(l Lock) []Lock {
	near := s.Covering(l.Path)
	if l.Deep {
		near = append(near, s.Below(l.Path)...)
	}
	return slices.DeleteFunc(near, func(o Lock) bool { return o.Shared && l.Shared })
}

// queue is a heap: who ends first is at its top.
type queue []*member

func (q queue) Len() int           { return len(q) }
func (q queue) Less(i, j int) bool { return q[i].Expires.Before(q[j].Expires) }

func (q queue) Swap(i, j int) {
	q[i], q[j] = q[j], q[i]
	q[i].at, q[j].at = i, j
}

// Push and Pop are for container/heap.
func (q *queue) Push(m any) {
	m.(*member).at = len(*q)
	*q = append(*q, m.(*member))
}

// Pop takes the last.
func (q *queue) Pop() any {
	last := len(*q) - 1
	m := (*q)[last]
	(*q)[last] = nil
	*q = (*q)[:last]
	return m
}
