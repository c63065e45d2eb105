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

// Lock is a WebDAV write lock (RFC 4918, section 6).
type Lock struct {
	Token     string        `json:"Token"`     // lock token, a URI
	Path      string        `json:"Path"`      // key of the lock root
	Href      string        `json:"Href"`      // URL path of the lock root, as shown to clients
	Deep      bool          `json:"Deep"`      // Depth: infinity; descendants are locked too
	Shared    bool          `json:"Shared"`    // shared rather than exclusive
	Owner     string        `json:"Owner"`     // content of the client's DAV:owner element, as XML
	Principal string        `json:"Principal"` // authenticated user name; empty if anonymous
	TTL       time.Duration `json:"TTL"`       // timeout granted by the last LOCK or refresh
	Expires   time.Time     `json:"Expires"`
}

// Limits on the locks in a Set. They bound the memory used by clients that never unlock.
const (
	MaxLocks             = 100_000
	MaxLocksPerPrincipal = 1000
	maxTotalBytes        = 256 << 20 // total size of the string fields of all locks
)

func (l *Lock) size() int {
	return len(l.Token) + len(l.Path) + len(l.Href) + len(l.Owner) + len(l.Principal)
}

// Covers reports whether l applies to path, either directly or as a deep lock on an ancestor.
func (l *Lock) Covers(path string) bool { return l.Path == path || (l.Deep && IsBelow(l.Path, path)) }

// Set is a collection of locks, indexed by token and by path. A path consists of slash-separated segments; a descendant
// of a collection starts with the collection's path and a slash.
//
// A Set reads no clock: the caller removes expired locks with Expire. It is not safe for concurrent use.
type Set struct {
	byToken        map[string]*setEntry
	byPath         map[string][]*setEntry // sorted by token
	subtreeCount   map[string]int         // number of locks rooted at or below each path
	principalCount map[string]int
	totalBytes     int
	expiry         expiryHeap
}

// setEntry is a lock stored in a Set. The Lock is immutable; a refresh replaces it.
type setEntry struct {
	*Lock
	heapIndex int // position in the expiry heap
}

// NewSet returns an empty Set.
func NewSet() *Set {
	return &Set{
		byToken:        map[string]*setEntry{},
		byPath:         map[string][]*setEntry{},
		subtreeCount:   map[string]int{},
		principalCount: map[string]int{},
	}
}

// Len returns the number of locks.
func (s *Set) Len() int { return len(s.byToken) }

// All iterates over all locks in unspecified order.
func (s *Set) All() iter.Seq[*Lock] {
	return func(yield func(*Lock) bool) {
		for m := range maps.Values(s.byToken) {
			if !yield(m.Lock) {
				return
			}
		}
	}
}

// Expire removes the locks that expire at or before now.
func (s *Set) Expire(now time.Time) {
	for len(s.expiry) > 0 && !now.Before(s.expiry[0].Expires) {
		s.remove(s.expiry[0])
	}
}

// HasCapacity reports whether l can be added without exceeding the limits on lock count and total size.
func (s *Set) HasCapacity(l Lock) bool {
	return len(s.byToken) < MaxLocks && s.principalCount[l.Principal] < MaxLocksPerPrincipal && s.totalBytes+l.size() <= maxTotalBytes
}

// Put adds l, replacing any lock with the same token.
func (s *Set) Put(l Lock) {
	s.Remove(l.Token)
	m := &setEntry{Lock: &l}
	s.byToken[l.Token] = m
	i, _ := slices.BinarySearchFunc(s.byPath[l.Path], l.Token, func(m *setEntry, token string) int { return strings.Compare(m.Token, token) })
	s.byPath[l.Path] = slices.Insert(s.byPath[l.Path], i, m)
	s.principalCount[l.Principal]++
	s.totalBytes += l.size()
	for path := range selfAndAncestors(l.Path) {
		s.subtreeCount[path]++
	}
	heap.Push(&s.expiry, m)
}

// Remove removes the lock with the given token, if it exists.
func (s *Set) Remove(token string) {
	if m := s.byToken[token]; m != nil {
		s.remove(m)
	}
}

func (s *Set) remove(m *setEntry) {
	delete(s.byToken, m.Token)
	if same := slices.DeleteFunc(s.byPath[m.Path], func(o *setEntry) bool { return o == m }); len(same) > 0 {
		s.byPath[m.Path] = same
	} else {
		delete(s.byPath, m.Path)
	}
	decrement(s.principalCount, m.Principal)
	s.totalBytes -= m.size()
	for path := range selfAndAncestors(m.Path) {
		decrement(s.subtreeCount, path)
	}
	heap.Remove(&s.expiry, m.heapIndex)
}

func decrement(counts map[string]int, key string) {
	counts[key]--
	if counts[key] == 0 {
		delete(counts, key)
	}
}

// selfAndAncestors iterates over path and then each of its ancestors, nearest first.
func selfAndAncestors(path string) iter.Seq[string] {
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

// IsBelow reports whether other is a descendant of path, at any depth.
func IsBelow(path, other string) bool {
	return len(other) > len(path) && other[len(path)] == '/' && other[:len(path)] == path
}

// Find returns the lock with the given token, provided that it covers path.
func (s *Set) Find(token, path string) (l Lock, ok bool) {
	m := s.byToken[token]
	if m == nil || !m.Covers(path) {
		return l, false
	}
	return *m.Lock, true
}

// Covering returns the locks that apply to path: those rooted at path and the deep locks of its ancestors.
func (s *Set) Covering(path string) (found []Lock) {
	if len(s.byToken) == 0 {
		return nil
	}
	for up := range selfAndAncestors(path) {
		for _, m := range s.byPath[up] {
			if m.Deep || up == path {
				found = append(found, *m.Lock)
			}
		}
	}
	return found
}

// Below returns the locks rooted at descendants of path, sorted by path and then by token.
func (s *Set) Below(path string) (found []Lock) {
	if s.subtreeCount[path] == len(s.byPath[path]) {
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

// Under returns the locks rooted at descendants of path and, if self is true, at path itself. These are the locks that
// disappear when the resource is deleted or replaced.
func (s *Set) Under(path string, self bool) []Lock {
	found := s.Below(path)
	if self {
		for _, m := range s.byPath[path] {
			found = append(found, *m.Lock)
		}
	}
	return found
}

// Conflicts returns the existing locks that prevent l from being granted.
func (s *Set) Conflicts(l Lock) []Lock {
	near := s.Covering(l.Path)
	if l.Deep {
		near = append(near, s.Below(l.Path)...)
	}
	return slices.DeleteFunc(near, func(o Lock) bool { return o.Shared && l.Shared })
}

// expiryHeap is a min-heap of locks ordered by expiry time.
type expiryHeap []*setEntry

func (q expiryHeap) Len() int           { return len(q) }
func (q expiryHeap) Less(i, j int) bool { return q[i].Expires.Before(q[j].Expires) }

func (q expiryHeap) Swap(i, j int) {
	q[i], q[j] = q[j], q[i]
	q[i].heapIndex = i
	q[j].heapIndex = j
}

// Push implements heap.Interface.
func (q *expiryHeap) Push(m any) {
	m.(*setEntry).heapIndex = len(*q)
	*q = append(*q, m.(*setEntry))
}

// Pop implements heap.Interface.
func (q *expiryHeap) Pop() any {
	last := len(*q) - 1
	m := (*q)[last]
	(*q)[last] = nil
	*q = (*q)[:last]
	return m
}
