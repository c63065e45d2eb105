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
func (m *StateMachine) Timed() bool { return m.Len() > 0 }

// Advance moves the log time forward to at and removes expired locks.
func (m *StateMachine) Advance(at time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.logTime = max(m.logTime, at)
	m.set.Expire(toTime(m.logTime))
}

// Apply executes the command in the log entry with the given index. Malformed commands and read-only queries return
// op.Invalid.
func (m *StateMachine) Apply(index uint64, _ time.Duration, o []byte) op.Result {
	r := op.NewReader(o)
	m.mu.Lock()
	defer m.mu.Unlock()
	var code op.Code
	switch r.Byte() {
	case kindFence:
		if !r.Done() {
			return op.Result{Code: op.Invalid}
		}
		m.fence = index
		return op.Result{Num: int64(m.fence)}
	case kindCreate:
		code = m.create(&r)
	case kindRefresh:
		code = m.refresh(&r)
	case kindUnlock:
		code = m.unlock(&r)
	case kindDrop:
		code = m.drop(&r)
	default:
		code = op.Invalid
	}

	if code == op.OK {
		m.changed = index
	}
	return op.Result{Code: code, Num: int64(m.changed)}
}

func (m *StateMachine) create(r *op.Reader) op.Code {
	fence := r.Uvarint()
	tooLong := false
	l := readLock(r, func(limit int) string {
		b := r.Bytes()
		tooLong = tooLong || len(b) > limit
		return string(b)
	})

	switch {
	case !r.Done() || l.Token == "" || m.set.byToken[l.Token] != nil:
		return op.Invalid
	case tooLong:
		return op.TooBig
	case fence != m.fence:
		return op.Refused
	case len(m.set.Conflicts(l)) > 0:
		return op.Exists
	case !m.set.HasCapacity(l):
		return op.Full
	}

	l.Expires = toTime(m.logTime).Add(l.TTL)
	m.set.Put(l)
	return op.OK
}

// find decodes a token, path and principal from r and returns the lock that they identify.
func (m *StateMachine) find(r *op.Reader) (l Lock, code op.Code) {
	token := string(r.Bytes())
	path := string(r.Bytes())
	principal := string(r.Bytes())
	l, ok := m.set.Find(token, path)
	switch {
	case !ok:
		return l, op.NotFound
	case l.Principal != principal:
		return l, op.Refused
	}
	return l, op.OK
}

func (m *StateMachine) refresh(r *op.Reader) op.Code {
	l, code := m.find(r)
	l.TTL = readTTL(r)
	if !r.Done() {
		return op.Invalid
	}
	if code == op.OK {
		l.Expires = toTime(m.logTime).Add(l.TTL)
		m.set.Put(l)
	}
	return code
}

func (m *StateMachine) unlock(r *op.Reader) op.Code {
	l, code := m.find(r)
	if !r.Done() {
		return op.Invalid
	}
	if code == op.OK {
		m.set.Remove(l.Token)
	}
	return code
}

func (m *StateMachine) drop(r *op.Reader) op.Code {
	fence := r.Uvarint()
	path := string(r.Bytes())
	flags := r.Byte()
	switch {
	case !r.Done():
		return op.Invalid
	case fence != m.fence:
		return op.Refused
	}

	for _, l := range m.set.Under(path, flags&flagSelf != 0) {
		m.set.Remove(l.Token)
	}
	return op.OK
}

// Read executes a read-only query. Changed is the only one; anything else returns op.Invalid.
func (m *StateMachine) Read(o []byte) op.Result {
	if len(o) != 1 || o[0] != kindChanged {
		return op.Result{Code: op.Invalid}
	}
	return op.Result{Num: int64(m.Changed())}
}

// Len returns the number of locks.
func (m *StateMachine) Len() int {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.set.Len()
}

// Changed returns the index of the last log entry that changed a lock.
func (m *StateMachine) Changed() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.changed
}

// Fence returns the current fencing token, which Create and Drop commands must carry.
func (m *StateMachine) Fence() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.fence
}

// Now returns the current log time. Compare the Expires field of the table's locks with it, not with the wall clock.
func (m *StateMachine) Now() time.Time {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return toTime(m.logTime)
}

// Find returns the lock with the given token, provided that it covers path.
func (m *StateMachine) Find(token, path string) (Lock, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.set.Find(token, path)
}

// Covering returns the locks that apply to path. See Set.Covering.
func (m *StateMachine) Covering(path string) []Lock {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.set.Covering(path)
}

// Below returns the locks rooted at descendants of path. See Set.Below.
func (m *StateMachine) Below(path string) []Lock {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.set.Below(path)
}

// Under returns the locks that disappear when the resource at path is deleted or replaced. See Set.Under.
func (m *StateMachine) Under(path string, self bool) []Lock {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.set.Under(path, self)
}

// Conflicts returns the existing locks that prevent l from being granted.
func (m *StateMachine) Conflicts(l Lock) []Lock {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.set.Conflicts(l)
}
