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

func (q *expiryQueue) Len() int           { return len(q.waiting) }
func (q *expiryQueue) Less(i, j int) bool { return q.waiting[i].tick < q.waiting[j].tick }

func (q *expiryQueue) Swap(i, j int) {
	q.waiting[i], q.waiting[j] = q.waiting[j], q.waiting[i]
	q.waiting[i].heapIndex = i
	q.waiting[j].heapIndex = j
}

// Push implements heap.Interface.
func (q *expiryQueue) Push(x any) {
	b := x.(*expiryBucket)
	b.heapIndex = len(q.waiting)
	q.waiting = append(q.waiting, b)
}

// Pop implements heap.Interface.
func (q *expiryQueue) Pop() any {
	b := q.waiting[len(q.waiting)-1]
	q.waiting[len(q.waiting)-1] = nil
	q.waiting = q.waiting[:len(q.waiting)-1]
	b.heapIndex = -1
	return b
}

func (q *expiryQueue) link(s *itemSlab, id uint32, at int64) {
	b := q.buckets[at]
	if b == nil {
		b = &expiryBucket{tick: at}
		q.buckets[at] = b
		heap.Push(q, b)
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

func (q *expiryQueue) unlink(s *itemSlab, id uint32) {
	it := s.at(id)
	b := q.buckets[it.tick()]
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
		heap.Remove(q, b.heapIndex)
		delete(q.buckets, b.tick)
	}
}

// advance marks the buckets that are due at now as expired, and returns the number and total size of their items.
func (q *expiryQueue) advance(now int64) (items int, size int64) {
	for len(q.waiting) > 0 && q.waiting[0].tick <= now {
		b := heap.Pop(q).(*expiryBucket)
		items += b.items
		size += b.size
		q.expired = append(q.expired, b)
	}
	return items, size
}

// nextExpired returns the ID of an expired item that has not been reaped, or 0.
func (q *expiryQueue) nextExpired() uint32 {
	for len(q.expired) > 0 {
		if b := q.expired[0]; b.head != 0 {
			return b.head
		}
		delete(q.buckets, q.expired[0].tick)
		q.expired[0] = nil
		q.expired = q.expired[1:]
	}
	return 0
}
