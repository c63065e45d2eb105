// Package cache is the deterministic state machine behind cohort's caches. It stores byte values and 64-bit integers
// with optional expiry.
//
// The result of an op depends only on the earlier ops and their timestamps. Two state machines that apply the same log
// return the same results, even at different times, after a restart, or from a snapshot.
//
// Apply and Advance require exclusive access. Reads may run concurrently with each other, and the function returned by
// Snapshot may run concurrently with everything.
package cache

import (
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// reapPerEntry is the maximum number of expired items freed per log entry, about a millisecond of work.
const reapPerEntry = 8192

// StateMachine holds all caches. Create one with New.
type StateMachine struct {
	at     time.Duration // timestamp of the last entry; reads use it as the current time
	caches map[string]*cacheStore
	order  []*cacheStore // sorted by name
}

// New returns a state machine with no caches.
func New() *StateMachine { return &StateMachine{caches: map[string]*cacheStore{}} }

// Timed reports whether any item is waiting to expire or to be reaped.
func (t *StateMachine) Timed() bool { return slices.ContainsFunc(t.order, (*cacheStore).timed) }

// Advance moves the clock to at and expires the items that are due. An earlier time leaves the clock unchanged.
func (t *StateMachine) Advance(at time.Duration) {
	t.at = max(t.at, at)
	now := int64(t.at / tick)
	budget := reapPerEntry
	for _, k := range t.order {
		budget = k.advance(now, budget)
	}
}

// Apply applies a write op. Read-only and malformed ops return op.Invalid.
func (t *StateMachine) Apply(_ uint64, _ time.Duration, o []byte) op.Result {
	r := op.NewReader(o)
	kind := r.Byte()
	if kind == kindDefine {
		spec := readSpec(&r)
		if !r.Done() || spec.Name == "" || len(spec.Name) > MaxName {
			return op.Result{Code: op.Invalid}
		}
		return t.define(spec.Clamped())
	}
	k := t.caches[string(r.Bytes())]
	if kind == kindClear {
		return t.clear(k, r.Done())
	}
	if kind == kindUse {
		return applyUse(k, &r)
	}
	key := r.Bytes()
	if kind == kindAtomic {
		return applyAtomic(k, t.at, key, &r)
	}
	if kind == kindPut || kind == kindTouch || kind == kindCount {
		return applyMemcached(k, t.at, kind, key, &r)
	}
	var expires time.Duration
	if kind != kindDel {
		expires = readTTL(&r)
	}
	switch kind {
	case kindMath:
		arith := MathOp(r.Byte())
		amount := r.Varint()
		if code := checkOp(k, r.Done() && arith <= Div); code != op.OK {
			return op.Result{Code: code}
		}
		return k.math(t.at, key, arith, amount, expires)
	case kindSet, kindUpdate:
		value := r.Bytes()
		if code := checkOp(k, r.Done()); code != op.OK {
			return op.Result{Code: code}
		}
		return k.set(t.at, key, value, expires, kind == kindUpdate)
	case kindNum:
		n := r.Varint()
		if code := checkOp(k, r.Done()); code != op.OK {
			return op.Result{Code: code}
		}
		return k.setNum(t.at, key, n, expires)
	case kindDel:
		if code := checkOp(k, r.Done()); code != op.OK {
			return op.Result{Code: code}
		}
		id := k.find(key)
		if id == 0 {
			return op.Result{Code: op.NotFound}
		}
		k.drop(id)
		return op.Result{}
	}
	return op.Result{Code: op.Invalid}
}

func checkOp(k *cacheStore, wellFormed bool) op.Code {
	if !wellFormed {
		return op.Invalid
	}
	if k == nil {
		return op.NoCache
	}
	return op.OK
}

func (t *StateMachine) clear(k *cacheStore, wellFormed bool) op.Result {
	if code := checkOp(k, wellFormed); code != op.OK {
		return op.Result{Code: code}
	}
	return op.Result{Num: int64(k.clear())}
}

func (t *StateMachine) define(s Spec) op.Result {
	if k := t.caches[s.Name]; k != nil {
		k.setSpec(s)
		return op.Result{}
	}
	if len(t.caches) >= MaxCaches {
		return op.Result{Code: op.Full}
	}
	t.insert(newCacheStore(s, 0))
	return op.Result{}
}

func (t *StateMachine) insert(k *cacheStore) {
	k.now = int64(t.at / tick)
	t.caches[k.spec.Name] = k
	i, _ := slices.BinarySearchFunc(t.order, k.spec.Name, func(k *cacheStore, name string) int { return strings.Compare(k.spec.Name, name) })
	t.order = slices.Insert(t.order, i, k)
}

// Read runs a Get, Gets, Exists or List op against the state as of the last entry.
func (t *StateMachine) Read(o []byte) op.Result {
	r := op.NewReader(o)
	kind := r.Byte()
	if kind == kindList {
		return t.list(r.Done())
	}
	k := t.caches[string(r.Bytes())]
	key := r.Bytes()
	if kind != kindGet && kind != kindGets && kind != kindExists {
		return op.Result{Code: op.Invalid}
	}
	if code := checkOp(k, r.Done()); code != op.OK {
		return op.Result{Code: code}
	}
	if kind != kindExists {
		return k.get(t.at, key, kind == kindGets)
	}
	if k.find(key) == 0 {
		return op.Result{Code: op.NotFound}
	}
	return op.Result{}
}

func (t *StateMachine) list(wellFormed bool) op.Result {
	if !wellFormed {
		return op.Result{Code: op.Invalid}
	}
	b := op.AppendUvarint(nil, uint64(len(t.order)))
	for _, k := range t.order {
		b = op.AppendUvarint(op.AppendUvarint(appendSpec(b, k.spec), uint64(k.live)), uint64(k.size))
	}
	return op.Result{Bytes: b}
}
