package cache

import (
	"encoding/binary"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// Atomic returns an op that applies steps in order, with no other op between them. The steps are one or more Put,
// CompareAndSwap, Touch or Count ops for the given key. If unique is not 0 and the item exists with another unique, no
// step is applied and the result is op.Exists. A step that fails ends the op with its result; earlier ones are not undone.
//
// On success, the result has the Num of the first step, and the item's final TTL and unique, but not its value. Get the
// unique with CutUnique. Both are 0 if the steps removed the item.
func Atomic(cache, key string, unique uint64, steps ...[]byte) []byte {
	b := opHeader(kindAtomic, cache, len(key)+16)
	b = op.AppendBytes(b, key)
	b = op.AppendUvarint(b, unique)
	for _, step := range steps {
		b = op.AppendBytes(b, step)
	}
	return b
}

// applyAtomic applies an Atomic op. r is positioned after the key, and store is nil for an unknown cache.
func applyAtomic(store *cacheStore, at time.Duration, key []byte, r *op.Reader) op.Result {
	unique := r.Uvarint()
	if code := checkOp(store, r.OK() && r.Len() > 0); code != op.OK {
		return op.Result{Code: code}
	}
	if id := store.find(key); unique != 0 && id != 0 && store.slab.at(id).unique != unique {
		return op.Result{Code: op.Exists}
	}

	result := applyStep(store, at, key, r.Bytes())
	for result.Code == op.OK && !r.Done() {
		result.Code = applyStep(store, at, key, r.Bytes()).Code
	}
	if result.Code != op.OK {
		return op.Result{Code: result.Code}
	}

	result.Bytes = make([]byte, 8)
	if id := store.find(key); id != 0 {
		it := store.slab.at(id)
		binary.BigEndian.PutUint64(result.Bytes, it.unique)
		result.TTL = it.ttl(at)
	}
	return result
}

func applyStep(store *cacheStore, at time.Duration, key, step []byte) op.Result {
	r := op.NewReader(step)
	kind := r.Byte()
	sameCache := string(r.Bytes()) == store.spec.Name
	sameKey := string(r.Bytes()) == string(key)
	if !sameCache || !sameKey || (kind != kindPut && kind != kindTouch && kind != kindCount) {
		return op.Result{Code: op.Invalid}
	}
	return applyMemcached(store, at, kind, key, &r)
}
