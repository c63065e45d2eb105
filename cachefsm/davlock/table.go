// Package davlock is the deterministic state machine that replicates WebDAV locks through raft.
//
// A request that modifies a share first takes a short write lease on its paths and checks them for locks. Write leases
// are not stored here, because every upload would then need a raft write. A fencing token connects the two: only the
// holder of a path's write lease may create or drop its locks, and a command that arrives after the lease was
// reassigned carries a stale token and is rejected.
//
// The package is part of cohort's implementation and carries no compatibility promise.
package davlock

import (
	"sync"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// StateMachine is the replicated table of all WebDAV locks in a cluster. Create one with New. Calls to Apply must be
// serialized; all other methods are safe for concurrent use.
type StateMachine struct {
	mu      sync.RWMutex
	set     *Set
	logTime time.Duration // log time of the last entry
	fence   uint64        // current fencing token: index of the last Fence command
	changed uint64        // index of the last entry that changed a lock
}

// New returns an empty table.
func New() *StateMachine { return &StateMachine{set: NewSet()} }

// Timed reports whether the table contains locks that can expire, and therefore needs the log time to advance.
func (t *StateMachine) Timed() bool { return t.Len() > 0 }

// Advance moves the log time forward to at and removes expired locks.
func (t *StateMachine) Advance(at time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.logTime = max(t.logTime, at)
	t.set.Expire(toTime(t.logTime))
}

// Apply executes the command in the log entry with the given index. Malformed commands and read-only queries return
// op.Invalid.
func (t *StateMachine) Apply(index uint64, _ time.Duration, o []byte) op.Result {
	r := op.NewReader(o)
	t.mu.Lock()
	defer t.mu.Unlock()
	var code op.Code
	switch r.Byte() {
	case kindFence:
		if !r.Done() {
			return op.Result{Code: op.Invalid}
		}
		t.fence = index
		return op.Result{Num: int64(t.fence)}
	case kindCreate:
		code = t.create(&r)
	case kindRefresh:
		code = t.refresh(&r)
	case kindUnlock:
		code = t.unlock(&r)
	case kindDrop:
		code = t.drop(&r)
	default:
		code = op.Invalid
	}
	if code == op.OK {
		t.changed = index
	}
	return op.Result{Code: code, Num: int64(t.changed)}
}

func (t *StateMachine) create(r *op.Reader) op.Code {
	fence := r.Uvarint()
	tooLong := false
	l := readLock(r, func(limit int) string {
		b := r.Bytes()
		tooLong = tooLong || len(b) > limit
		return string(b)
	})
	switch {
	case !r.Done() || l.Token == "" || t.set.byToken[l.Token] != nil:
		return op.Invalid
	case tooLong:
		return op.TooBig
	case fence != t.fence:
		return op.Refused
	case len(t.set.Conflicts(l)) > 0:
		return op.Exists
	case !t.set.HasCapacity(l):
		return op.Full
	}
	l.Expires = toTime(t.logTime).Add(l.TTL)
	t.set.Put(l)
	return op.OK
}

// find decodes a token, path and principal from r and returns the lock that they identify.
func (t *StateMachine) find(r *op.Reader) (l Lock, code op.Code) {
	token := string(r.Bytes())
	path := string(r.Bytes())
	principal := string(r.Bytes())
	l, ok := t.set.Find(token, path)
	switch {
	case !ok:
		return l, op.NotFound
	case l.Principal != principal:
		return l, op.Refused
	}
	return l, op.OK
}

func (t *StateMachine) refresh(r *op.Reader) op.Code {
	l, code := t.find(r)
	l.TTL = readTTL(r)
	if !r.Done() {
		return op.Invalid
	}
	if code == op.OK {
		l.Expires = toTime(t.logTime).Add(l.TTL)
		t.set.Put(l)
	}
	return code
}

func (t *StateMachine) unlock(r *op.Reader) op.Code {
	l, code := t.find(r)
	if !r.Done() {
		return op.Invalid
	}
	if code == op.OK {
		t.set.Remove(l.Token)
	}
	return code
}

func (t *StateMachine) drop(r *op.Reader) op.Code {
	fence := r.Uvarint()
	path := string(r.Bytes())
	flags := r.Byte()
	switch {
	case !r.Done():
		return op.Invalid
	case fence != t.fence:
		return op.Refused
	}
	for _, l := range t.set.Under(path, flags&flagSelf != 0) {
		t.set.Remove(l.Token)
	}
	return op.OK
}

// Read executes a read-only query. Changed is the only one; anything else returns op.Invalid.
func (t *StateMachine) Read(o []byte) op.Result {
	if len(o) != 1 || o[0] != kindChanged {
		return op.Result{Code: op.Invalid}
	}
	return op.Result{Num: int64(t.Changed())}
}

// Len returns the number of locks.
func (t *StateMachine) Len() int {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.set.Len()
}

// Changed returns the index of the last log entry that changed a lock.
func (t *StateMachine) Changed() uint64 {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.changed
}

// Fence returns the current fencing token, which Create and Drop commands must carry.
func (t *StateMachine) Fence() uint64 {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.fence
}

// Now returns the current log time. Compare the Expires field of the table's locks with it, not with the wall clock.
func (t *StateMachine) Now() time.Time {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return toTime(t.logTime)
}

// Find returns the lock with the given token, provided that it covers path.
func (t *StateMachine) Find(token, path string) (Lock, bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.set.Find(token, path)
}

// Covering returns the locks that apply to path. See Set.Covering.
func (t *StateMachine) Covering(path string) []Lock {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.set.Covering(path)
}

// Below returns the locks rooted at descendants of path. See Set.Below.
func (t *StateMachine) Below(path string) []Lock {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.set.Below(path)
}

// Under returns the locks that disappear when the resource at path is deleted or replaced. See Set.Under.
func (t *StateMachine) Under(path string, self bool) []Lock {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.set.Under(path, self)
}

// Conflicts returns the existing locks that prevent l from being granted.
func (t *StateMachine) Conflicts(l Lock) []Lock {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.set.Conflicts(l)
}
