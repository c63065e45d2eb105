package lord

import (
	"maps"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// The capacity of the lock table.
const (
	MaxLocks   = 1024
	MaxWaiters = 4096 // of all locks together
)

// MaxStopGrace is the longest stop-grace that a waiter may request.
const MaxStopGrace = maxDuration

// MaxLockLease is the longest lease that a waiter may request.
const MaxLockLease = 10 * time.Minute

// Kinds of the commands that only locks have. They follow kindLock, as do the kinds that locks share with legions.
const (
	kindSetWaiters  = 49
	kindDropWaiters = 50
	kindRenewLock   = 51
	kindFinishLock  = 52
	kindStopLock    = 53
	kindEndEraWait  = 54
)

// Lock is a lease with a queue of waiters. Its State.Legion is the name of the lock, Holder is the node that relays the
// renewals, and Incarnation is the secret ID of the client. A lock exists only while it has a holder or a waiter.
type Lock struct {
	State
	Run     LockRun
	Waiters []Waiter // in order of arrival; includes a client that was offered the lock and has not renewed it yet
}

// Waiter is a client in the queue of a lock.
type Waiter struct {
	Node      string
	Client    uint64
	StopGrace time.Duration // becomes part of the timing of its grant
	Lease     time.Duration // likewise, if it is longer than the default
	Paused    bool          // it keeps its place, but is not offered the lock
}

// Find returns the position of a client in the queue, or -1.
func (l Lock) Find(node string, client uint64) int {
	return slices.IndexFunc(l.Waiters, func(w Waiter) bool { return w.Node == node && w.Client == client })
}

// LockTable is a copy of all locks. Callers must not modify the queues.
type LockTable struct {
	Locks map[string]Lock
	// EraIndex is the log index at which the era began, or 0 if this is the first era or its wait has ended. While
	// it is not 0, a lock that the table lacks may still have a holder (R28).
	EraIndex uint64
}

// WaiterChange adds a waiter to the end of a queue, updates it in its place, or removes it.
type WaiterChange struct {
	Lock      string
	Client    uint64
	StopGrace time.Duration
	Lease     time.Duration
	Mode      WaiterMode
}

// WaiterMode is the state that a WaiterChange gives a waiter.
type WaiterMode uint8

// The modes of a waiter. The values are stored in the raft log and must not change.
const (
	WaiterReady  WaiterMode = 1
	WaiterPaused WaiterMode = 2
	WaiterGone   WaiterMode = 3
)

// ForLock converts a Renew, Handover, Revoke, Release or Expire command so that it applies to the lock of that name
// instead of the legion.
func ForLock(cmd []byte) []byte { return append(newCommand(kindLock), cmd[1:]...) }

// GrantLock encodes a command that offers a vacant lock to a waiter that is not paused. The waiter's stop-grace replaces
// the one in n, and so does its lease if that is longer. On success the result's Num is the new epoch.
func GrantLock(name string, w Waiter, n LeaseTiming) []byte {
	return ForLock(appendTiming(op.AppendUvarint(op.AppendBytes(op.AppendBytes(newCommand(kindGrant), name), w.Node), w.Client), n))
}

// SetWaiters encodes a command that changes waiters of one node, in order. The result's Bytes has the op.Code of each
// change, which is op.Full if there are too many locks or waiters. Pausing or removing a waiter withdraws its offer, but
// never affects a lock that has been renewed.
func SetWaiters(node string, changes []WaiterChange) []byte {
	b := op.AppendUvarint(op.AppendBytes(newCommand(kindSetWaiters), node), uint64(len(changes)))
	for _, c := range changes {
		b = append(appendNumbers(op.AppendBytes(b, c.Lock), c.Client, uint64(c.StopGrace), uint64(c.Lease)), byte(c.Mode))
	}
	return ForLock(b)
}

// DropWaiters encodes a command that removes all waiters of a node.
func DropWaiters(node string) []byte {
	return ForLock(op.AppendBytes(newCommand(kindDropWaiters), node))
}

// EndEraWait encodes a command which records that the locks of all eras before the one that began at eraIndex have
// expired, so that a restarted node does not wait again.
func EndEraWait(eraIndex uint64) []byte {
	return ForLock(op.AppendUvarint(newCommand(kindEndEraWait), eraIndex))
}

// QueryLocks encodes a read-only request for all locks. DecodeLocks decodes the result.
func QueryLocks() []byte { return newCommand(kindQueryLocks) }

// DecodeLocks decodes the result of QueryLocks: the locks in use and the last exits, both by name.
func DecodeLocks(b []byte) (map[string]Lock, map[string]LockExit, error) {
	r := newDecoder(b)
	v := r.Byte()
	locks, _ := r.locks()
	exits := r.lockExits()
	if v != version || !r.done() {
		return nil, nil, errFormat
	}
	return locks, exits, nil
}

// Locks returns the locks of this replica. It is safe for concurrent use.
func (t *StateMachine) Locks() LockTable {
	t.mu.RLock()
	defer t.mu.RUnlock()
	table := LockTable{Locks: maps.Clone(t.locks)}
	if t.lockEra != t.era {
		table.EraIndex = t.eraIndex
	}
	return table
}

// LockTableSize returns the number of locks plus that of their waiters. It is safe for concurrent use.
func (t *StateMachine) LockTableSize() int {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return len(t.locks) + t.waiters
}

// Lock returns one lock of this replica, which is vacant if it does not exist. It is safe for concurrent use.
func (t *StateMachine) Lock(name string) Lock {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.getLock(name)
}

func (t *StateMachine) getLock(name string) Lock {
	l := t.locks[name]
	l.Legion = name
	l.Era = t.era
	l.EraIndex = t.eraIndex
	return l
}

// lockLeases is the leaseTable of the locks.
type lockLeases struct{ *StateMachine }

func (t lockLeases) get(name string) State { return t.getLock(name).State }

// put stores the result of a lease command. The end of an offer also changes the queue.
func (t lockLeases) put(s State, _ string) {
	l := t.getLock(s.Legion)
	if l.InHold() && s.Phase == Releasing { // a delayed handover, which would end in the revocation of the hold
		return
	}
	if s.Phase == Vacant && s.Reason == Expired {
		t.recordExit(l, ExitReport{Reason: ExitLost, At: l.Run.Renewed})
	}

	if l.Phase == Offered && s.Phase != Offered {
		l.Waiters = slices.Clone(l.Waiters)
		if s.Reason == Missed {
			// The node may be lost, and each of its waiters would cost another offer-timeout. A live node resumes them.
			for i, w := range l.Waiters {
				l.Waiters[i].Paused = w.Paused || w.Node == s.Holder
			}
		} else if i := l.Find(s.Holder, s.Incarnation); i >= 0 {
			l.Waiters = slices.Delete(l.Waiters, i, i+1)
		}
	}
	l.State = s
	t.putLock(l)
}

// putLock stores l, or deletes it if it is unused. It keeps nothing of an ended epoch; see recordExit.
func (t *StateMachine) putLock(l Lock) {
	if l.Phase == Vacant {
		l.State = State{Legion: l.Legion}
		l.Run = LockRun{}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.waiters += len(l.Waiters) - len(t.locks[l.Legion].Waiters)
	t.locks[l.Legion] = l
	if l.Phase == Vacant && len(l.Waiters) == 0 {
		delete(t.locks, l.Legion)
	}
}

func (t *StateMachine) applyLock(index uint64, r *decoder) op.Result {
	switch kind := r.Byte(); kind {
	case kindGrant:
		return t.grantLock(index, r)
	case kindSetWaiters:
		return t.setWaiters(r)
	case kindEndEraWait:
		return t.endEraWait(r)
	case kindDropWaiters:
		return t.dropWaiters(r)
	case kindRenewLock:
		return t.renewLock(index, r)
	case kindFinishLock:
		return t.finishLock(index, r)
	case kindStopLock:
		return t.stopLock(r)
	default:
		return applyLease(lockLeases{t}, kind, index, r)
	}
}

func (t *StateMachine) grantLock(index uint64, r *decoder) op.Result {
	name := r.text()
	node := r.text()
	client := r.Uvarint()
	timing := r.timing()
	if !r.done() || !timing.valid() {
		return op.Result{Code: op.Invalid}
	}

	l := t.getLock(name)
	i := l.Find(node, client)
	// A delayed grant is harmless: the lock must be vacant, and the client must still be waiting.
	if l.Phase != Vacant || i < 0 || l.Waiters[i].Paused {
		return op.Result{Code: op.Refused}
	}

	timing.StopGrace = l.Waiters[i].StopGrace
	timing.Lease = max(timing.Lease, l.Waiters[i].Lease)
	l.Phase = Offered
	l.Holder = node
	l.Incarnation = client
	l.Timing = timing
	l.RenewIndex = index
	l.Epoch = t.nextEpoch(index)
	t.putLock(l)
	t.mu.Lock()
	t.maxEpoch = l.Epoch
	t.lockEra = t.era
	t.mu.Unlock()
	return op.Result{Num: int64(l.Epoch)}
}

func (t *StateMachine) setWaiters(r *decoder) op.Result {
	node := r.text()
	changes := make([]WaiterChange, r.count(MaxWaiters))
	for i := range changes {
		c := WaiterChange{Lock: r.text(), Client: r.Uvarint(), StopGrace: r.duration(), Lease: r.duration(), Mode: WaiterMode(r.Byte())}
		tooLong := c.StopGrace > MaxStopGrace || c.Lease > MaxLockLease
		r.invalid = r.invalid || c.Lock == "" || tooLong || c.Mode < WaiterReady || c.Mode > WaiterGone
		changes[i] = c
	}
	if !r.done() || node == "" || node == External {
		return op.Result{Code: op.Invalid}
	}
	codes := make([]byte, len(changes))
	for i, c := range changes {
		codes[i] = byte(t.setWaiter(node, c))
	}
	return op.Result{Bytes: codes}
}

func (t *StateMachine) setWaiter(node string, c WaiterChange) op.Code {
	l := t.getLock(c.Lock)
	_, exists := t.locks[c.Lock]
	w := Waiter{Node: node, Client: c.Client, StopGrace: c.StopGrace, Lease: c.Lease, Paused: c.Mode == WaiterPaused}
	l.Waiters = slices.Clone(l.Waiters)
	switch i := l.Find(node, c.Client); {
	case i >= 0 && c.Mode == WaiterGone:
		l.Waiters = slices.Delete(l.Waiters, i, i+1)
	case i >= 0:
		l.Waiters[i] = w
	case c.Mode == WaiterGone:
		return op.OK
	case t.waiters >= MaxWaiters, !exists && len(t.locks) >= MaxLocks:
		return op.Full
	default:
		l.Waiters = append(l.Waiters, w)
	}

	// As in R27, an offer may end at any time: the client cannot start before a renewal, which is now refused.
	if c.Mode != WaiterReady && l.Phase == Offered && l.Holder == node && l.Incarnation == c.Client {
		l.Phase = Vacant
	}

	t.putLock(l)
	return op.OK
}

func (t *StateMachine) dropWaiters(r *decoder) op.Result {
	node := r.text()
	if !r.done() {
		return op.Result{Code: op.Invalid}
	}
	for _, name := range sortedKeys(t.locks) {
		l := t.locks[name]
		l.Waiters = slices.DeleteFunc(slices.Clone(l.Waiters), func(w Waiter) bool { return w.Node == node })
		// Only an offer ends here. A client that has renewed may be running, even if its node is down.
		if l.Phase == Offered && l.Holder == node {
			l.Phase = Vacant
		}
		t.putLock(l)
	}
	return op.Result{}
}

func (t *StateMachine) endEraWait(r *decoder) op.Result {
	eraIndex := r.Uvarint()
	if !r.done() {
		return op.Result{Code: op.Invalid}
	}
	if eraIndex != t.eraIndex {
		return op.Result{Code: op.Refused}
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	t.lockEra = t.era
	return op.Result{}
}

// revokeLocks starts a new era for the locks, and empties their queues. t.mu must be held.
func (t *StateMachine) revokeLocks(index uint64) {
	t.waiters = 0
	for name, l := range t.locks {
		if l.Phase == Vacant {
			delete(t.locks, name)
			continue
		}
		l.Phase = Revoked
		l.RenewIndex = index
		l.Waiters = nil
		t.locks[name] = l
	}
}

func appendLocks(b []byte, locks map[string]Lock) []byte {
	b = op.AppendUvarint(b, uint64(len(locks)))
	for _, name := range sortedKeys(locks) {
		l := locks[name]
		b = appendState(b, l.State)
		b = appendLockRun(b, l.Run)
		b = op.AppendUvarint(b, uint64(len(l.Waiters)))
		for _, w := range l.Waiters {
			mode := WaiterReady
			if w.Paused {
				mode = WaiterPaused
			}
			b = append(appendNumbers(op.AppendBytes(b, w.Node), w.Client, uint64(w.StopGrace), uint64(w.Lease)), byte(mode))
		}
	}
	return b
}

// locks is the inverse of appendLocks. It also returns the number of waiters.
func (r *decoder) locks() (locks map[string]Lock, waiters int) {
	locks = map[string]Lock{}
	n := r.count(MaxLocks)
	for range n {
		l := Lock{State: r.state(), Run: r.lockRun()}
		for range r.count(MaxWaiters - waiters) {
			l.Waiters = append(l.Waiters, Waiter{
				Node:      r.text(),
				Client:    r.Uvarint(),
				StopGrace: r.duration(),
				Lease:     r.duration(),
				Paused:    WaiterMode(r.Byte()) == WaiterPaused,
			})
		}
		locks[l.Legion] = l
		waiters += len(l.Waiters)
	}

	r.invalid = r.invalid || len(locks) != n
	return locks, waiters
}
