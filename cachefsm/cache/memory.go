package cache

import (
	"strings"
	"unsafe"

	"github.com/cohortd/cohort/cachefsm/op"
)

// MemoryUsage estimates the bytes of heap that each cache holds. It may run concurrently with reads.
func (m *StateMachine) MemoryUsage() (usage op.MemoryUsage) {
	for _, store := range m.order {
		kind := op.PartCache
		if strings.Contains(store.spec.Name, "/") {
			kind = op.PartInternalCache
		}
		usage = append(usage, op.MemoryPart{Kind: kind, Name: store.spec.Name, Bytes: store.memoryUsage()})
	}
	return usage
}

func (c *cacheStore) memoryUsage() int64 {
	const (
		pageBytes   = int64(unsafe.Sizeof(itemPage{}))
		bucketBytes = int64(unsafe.Sizeof(expiryBucket{})) + 40 // with its places in the map and the heap
	)

	bytes := c.size + c.size/16 // the allocator rounds sizes up
	bytes += int64(len(c.slab.pages)) * pageBytes
	bytes += int64(len(c.expiries.buckets)) * bucketBytes
	bytes += int64(cap(c.recency)) * 8
	for i := range c.index.shards {
		bytes += int64(len(c.index.shards[i].slots)) * 8
	}
	return bytes
}
