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
		for entry := range maps.Values(s.byToken) {
			if !yield(entry.Lock) {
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
	entry := &setEntry{Lock: &l}
	s.byToken[l.Token] = entry
	i, _ := slices.BinarySearchFunc(s.byPath[l.Path], l.Token, func(entry *setEntry, token string) int { return strings.Compare(entry.Token, token) })
	s.byPath[l.Path] = slices.Insert(s.byPath[l.Path], i, entry)
	s.principalCount[l.Principal]++
	s.totalBytes += l.size()
	for path := range selfAndAncestors(l.Path) {
		s.subtreeCount[path]++
	}
	heap.Push(&s.expiry, entry)
}

// Remove removes the lock with the given token, if it exists.
func (s *Set) Remove(token string) {
	if entry := s.byToken[token]; entry != nil {
		s.remove(entry)
	}
}

func (s *Set) remove(entry *setEntry) {
	delete(s.byToken, entry.Token)
	if same := slices.DeleteFunc(s.byPath[entry.Path], func(o *setEntry) bool { return o == entry }); len(same) > 0 {
		s.byPath[entry.Path] = same
	} else {
		delete(s.byPath, entry.Path)
	}
	decrement(s.principalCount, entry.Principal)
	s.totalBytes -= entry.size()
	for path := range selfAndAncestors(entry.Path) {
		decrement(s.subtreeCount, path)
	}
	heap.Remove(&s.expiry, entry.heapIndex)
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
			parent, _, found := strings.CutLast(path, "/")
			if !found {
				return
			}
			path = parent
		}
	}
}

// IsBelow reports whether other is a descendant of path, at any depth.
func IsBelow(path, other string) bool {
	return len(other) > len(path) && other[len(path)] == '/' && other[:len(path)] == path
}

// Find returns the lock with the given token, provided that it covers path.
func (s *Set) Find(token, path string) (l Lock, ok bool) {
	entry := s.byToken[token]
	if entry == nil || !entry.Covers(path) {
		return l, false
	}
	return *entry.Lock, true
}

// Covering returns the locks that apply to path: those rooted at path and the deep locks of its ancestors.
func (s *Set) Covering(path string) (found []Lock) {
	if len(s.byToken) == 0 {
		return nil
	}
	for up := range selfAndAncestors(path) {
		for _, entry := range s.byPath[up] {
			if entry.Deep || up == path {
				found = append(found, *entry.Lock)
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
	for _, entry := range s.byToken {
		if IsBelow(path, entry.Path) {
			found = append(found, *entry.Lock)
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
		for _, entry := range s.byPath[path] {
			found = append(found, *entry.Lock)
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

func (h expiryHeap) Len() int           { return len(h) }
func (h expiryHeap) Less(i, j int) bool { return h[i].Expires.Before(h[j].Expires) }

func (h expiryHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].heapIndex = i
	h[j].heapIndex = j
}

// Push implements heap.Interface.
func (h *expiryHeap) Push(m any) {
	m.(*setEntry).heapIndex = len(*h)
	*h = append(*h, m.(*setEntry))
}

// Pop implements heap.Interface.
func (h *expiryHeap) Pop() any {
	last := len(*h) - 1
	entry := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	return entry
}
