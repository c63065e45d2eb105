package cache

import (
	"container/heap"
	"math"
	"time"
)

// Expiry times are rounded to ticks, and items with the same tick share a bucket. A whole bucket expires in one step,
// however large it is, and its memory is reclaimed incrementally.
const (
	tick            = 100 * time.Millisecond
	coarseExpiryTTL = time.Minute // TTLs of at least this length expire on whole seconds, which needs fewer buckets
)

// maxTick is the last tick that fits in a time.Duration.
const maxTick = int64(math.MaxInt64 / tick)

// expiryTick returns the tick at which an item created at the given time expires, or 0 for never. It rounds up, so an
// item never expires early.
func expiryTick(at, expires time.Duration) int64 {
	if expires <= 0 {
		return 0
	}
	grain := tick
	if expires >= coarseExpiryTTL {
		grain = time.Second
	}
	if at > math.MaxInt64-maxTTL-coarseExpiryTTL {
		return 0 // the sum would overflow, so treat it as no expiry
	}
	return int64((at + expires + grain - 1) / grain * (grain / tick))
}

// expiryBucket is the list of items that expire at one tick.
type expiryBucket struct {
	tick      int64
	head      uint32
	items     int
	size      int64 // total bytes of the items
	heapIndex int   // index in the heap; -1 once expired
}

// expiryQueue orders items by expiry, as a heap of buckets. The order within a bucket and the progress of reaping
// differ on a node that restarted, and no observable behavior depends on them.
type expiryQueue struct {
	buckets map[int64]*expiryBucket
	waiting []*expiryBucket // min-heap ordered by tick
	expired []*expiryBucket // expired buckets whose items are not all reaped yet
}

func (w *expiryQueue) Len() int           { return len(w.waiting) }
func (w *expiryQueue) Less(i, j int) bool { return w.waiting[i].tick < w.waiting[j].tick }

func (w *expiryQueue) Swap(i, j int) {
	w.waiting[i], w.waiting[j] = w.waiting[j], w.waiting[i]
	w.waiting[i].heapIndex = i
	w.waiting[j].heapIndex = j
}

// Push implements heap.Interface.
func (w *expiryQueue) Push(x any) {
	b := x.(*expiryBucket)
	b.heapIndex = len(w.waiting)
	w.waiting = append(w.waiting, b)
}

// Pop implements heap.Interface.
func (w *expiryQueue) Pop() any {
	b := w.waiting[len(w.waiting)-1]
	w.waiting[len(w.waiting)-1] = nil
	w.waiting = w.waiting[:len(w.waiting)-1]
	b.heapIndex = -1
	return b
}

func (w *expiryQueue) link(s *itemSlab, id uint32, at int64) {
	b := w.buckets[at]
	if b == nil {
		b = &expiryBucket{tick: at}
		w.buckets[at] = b
		heap.Push(w, b)
	}
	it := s.mutable(id)
	it.prev = 0
	it.next = b.head
	if b.head != 0 {
		s.mutable(b.head).prev = id
	}
	b.head = id
	b.items++
	b.size += it.size()
}

func (w *expiryQueue) unlink(s *itemSlab, id uint32) {
	it := s.at(id)
	b := w.buckets[it.tick()]
	b.size -= it.size()
	if it.prev != 0 {
		s.mutable(it.prev).next = it.next
	} else {
		b.head = it.next
	}
	if it.next != 0 {
		s.mutable(it.next).prev = it.prev
	}
	b.items--
	if b.items == 0 && b.heapIndex >= 0 {
		heap.Remove(w, b.heapIndex)
		delete(w.buckets, b.tick)
	}
}

// advance marks the buckets that are due at now as expired, and returns the number and total size of their items.
func (w *expiryQueue) advance(now int64) (items int, size int64) {
	for len(w.waiting) > 0 && w.waiting[0].tick <= now {
		b := heap.Pop(w).(*expiryBucket)
		items += b.items
		size += b.size
		w.expired = append(w.expired, b)
	}
	return items, size
}

// nextExpired returns the ID of an expired item that has not been reaped, or 0.
func (w *expiryQueue) nextExpired() uint32 {
	for len(w.expired) > 0 {
		if b := w.expired[0]; b.head != 0 {
			return b.head
		}
		delete(w.buckets, w.expired[0].tick)
		w.expired[0] = nil
		w.expired = w.expired[1:]
	}
	return 0
}
