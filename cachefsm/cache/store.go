package cache

import (
	"encoding/binary"
	"strconv"
	"strings"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// cacheStore holds the items of one named cache.
type cacheStore struct {
	spec     Spec
	index    hashIndex
	slab     itemSlab
	expiries expiryQueue
	recency  recencyList
	live     int    // number of unexpired items
	size     int64  // total bytes of their keys and values
	now      int64  // current time, in ticks
	writes   uint64 // number of values ever written; it never decreases, so no two values have the same unique
}

func newCacheStore(spec Spec, hint int) *cacheStore {
	k := &cacheStore{index: newHashIndex(hint), expiries: expiryQueue{buckets: map[int64]*expiryBucket{}}}
	k.setSpec(spec)
	return k
}

// expired reports whether an item has expired, whether or not it has been reaped.
func (k *cacheStore) expired(it *cacheItem) bool { return it.expiryAndType > 1 && it.tick() <= k.now }

// ttl returns the item's remaining lifetime at the given time, or 0 if it does not expire.
func (it *cacheItem) ttl(at time.Duration) time.Duration {
	if it.tick() == 0 {
		return 0
	}
	return time.Duration(it.tick())*tick - at
}

// find returns the ID of the unexpired item with the given key, or 0.
func (k *cacheStore) find(key []byte) uint32 {
	id := k.index.find(&k.slab, k.index.hash(key), key)
	if id != 0 && k.expired(k.slab.at(id)) {
		return 0
	}
	return id
}

// mutableValue returns an item whose value is about to be written, and gives it a new unique.
func (k *cacheStore) mutableValue(id uint32) *cacheItem {
	it := k.slab.mutable(id)
	k.writes++
	it.unique = k.writes
	return it
}

// add inserts an item whose key is not present. The caller has checked the key length.
func (k *cacheStore) add(key []byte, text string, num int64, bytes bool, expiry int64) op.Code {
	if !k.makeSpace() {
		return op.Full
	}
	h := k.index.hash(key)
	if id := k.index.find(&k.slab, h, key); id != 0 {
		k.drop(id) // expired but not yet reaped
	}
	id := k.slab.alloc()
	it := k.mutableValue(id)
	*it = cacheItem{text: text, num: num, expiryAndType: packExpiryAndType(expiry, bytes), unique: it.unique}
	k.index.put(h, id)
	k.recency.push(id)
	if expiry > k.now {
		k.expiries.link(&k.slab, id, expiry)
	}
	k.live++
	k.size += it.size()
	return op.OK
}

// replace changes an item's value and expiry.
func (k *cacheStore) replace(id uint32, text string, num int64, bytes bool, expiry int64) {
	k.recency.use(id)
	if old := k.slab.at(id).tick(); old != expiry {
		if old != 0 {
			k.expiries.unlink(&k.slab, id)
		}
		if expiry != 0 {
			k.expiries.link(&k.slab, id, expiry)
		}
	}
	it := k.mutableValue(id)
	more := -it.size()
	it.text = text
	it.num = num
	it.expiryAndType = packExpiryAndType(expiry, bytes)
	if more += it.size(); more == 0 {
		return
	}
	k.size += more
	if expiry != 0 {
		k.expiries.buckets[expiry].size += more
	}
}

// drop removes an item, expired or not.
func (k *cacheStore) drop(id uint32) {
	it := k.slab.at(id)
	if !k.expired(it) {
		k.live--
		k.size -= it.size()
	}
	if it.tick() != 0 {
		k.expiries.unlink(&k.slab, id)
	}
	k.index.remove(k.index.hashString(it.key()), id)
	k.recency.remove(id)
	k.slab.release(id)
}

func (k *cacheStore) clear() (n int) {
	n = k.live
	fresh := newCacheStore(k.spec, 0)
	fresh.now = k.now
	fresh.slab.epoch = k.slab.epoch
	fresh.writes = k.writes
	*k = *fresh
	return n
}

// advance expires the items that are due and reaps up to budget of them. It returns the remaining budget.
func (k *cacheStore) advance(now int64, budget int) int {
	k.now = now
	items, size := k.expiries.advance(now)
	k.live -= items
	k.size -= size
	for budget > 0 {
		id := k.expiries.nextExpired()
		if id == 0 {
			break
		}
		k.drop(id)
		budget--
	}
	return budget
}

func (k *cacheStore) timed() bool { return len(k.expiries.buckets) > 0 }

func (k *cacheStore) validKey(key []byte) bool { return len(key) > 0 && len(key) <= k.spec.KeySize }

func packKeyValue(key, value []byte) string {
	var b strings.Builder
	b.Grow(len(key) + len(value))
	b.Write(key)
	b.Write(value)
	return b.String()
}

func (k *cacheStore) set(at time.Duration, key, value []byte, expires time.Duration, overwrite bool) op.Result {
	if !k.validKey(key) {
		return op.Result{Code: op.TooLong}
	}
	if len(value) == 0 || len(value) > k.spec.BlockSize {
		return op.Result{Code: op.TooBig}
	}
	id := k.find(key)
	if id != 0 && !overwrite {
		return op.Result{Code: op.Exists}
	}
	expiry := expiryTick(at, expires)
	if id == 0 {
		return op.Result{Code: k.add(key, packKeyValue(key, value), int64(len(key)), true, expiry)}
	}
	k.replace(id, packKeyValue(key, value), int64(len(key)), true, expiry)
	return op.Result{}
}

func (k *cacheStore) setNum(at time.Duration, key []byte, n int64, expires time.Duration) op.Result {
	if !k.validKey(key) {
		return op.Result{Code: op.TooLong}
	}
	expiry := expiryTick(at, expires)
	if id := k.find(key); id != 0 {
		k.replace(id, string(key), n, false, expiry)
	} else if code := k.add(key, string(key), n, false, expiry); code != op.OK {
		return op.Result{Code: code}
	}
	return op.Result{IsNum: true, Num: n}
}

func (k *cacheStore) math(at time.Duration, key []byte, kind MathOp, amount int64, expires time.Duration) op.Result {
	if !k.validKey(key) {
		return op.Result{Code: op.TooLong}
	}
	id := k.find(key)
	if id == 0 {
		n := compute(kind, k.spec.MathInitial, amount)
		if code := k.add(key, string(key), n, false, expiryTick(at, expires)); code != op.OK {
			return op.Result{Code: code}
		}
		return op.Result{IsNum: true, Num: n}
	}
	if k.slab.at(id).isBytes() {
		return op.Result{Code: op.NotNumber}
	}
	k.recency.use(id)
	it := k.mutableValue(id)
	it.num = compute(kind, it.num, amount)
	return op.Result{IsNum: true, Num: it.num}
}

// compute performs an arithmetic operation modulo 2^64. Division by zero gives 0. Go defines math.MinInt64 / -1 as
// math.MinInt64, where C traps.
func compute(kind MathOp, n, amount int64) int64 {
	switch kind {
	case Inc:
		return n + amount
	case Dec:
		return n - amount
	case Mul:
		return n * amount
	}
	if amount == 0 {
		return 0
	}
	return n / amount
}

func (k *cacheStore) get(at time.Duration, key []byte, withUnique bool) op.Result {
	id := k.find(key)
	if id == 0 {
		return op.Result{Code: op.NotFound}
	}
	it := k.slab.at(id)
	var r op.Result
	if it.isBytes() {
		r.Bytes = []byte(it.value())
		r.Num = int64(it.flags())
	} else {
		r.IsNum = true
		r.Num = it.num
		r.Bytes = strconv.AppendInt(nil, it.num, 10)
	}
	r.TTL = it.ttl(at)
	if withUnique {
		r.Bytes = binary.BigEndian.AppendUint64(r.Bytes, it.unique)
	}
	return r
}
