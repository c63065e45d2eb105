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
// the one in timing, and so does its lease if that is longer. On success the result's Num is the new epoch.
func GrantLock(name string, w Waiter, timing LeaseTiming) []byte {
	b := newCommand(kindGrant)
	b = op.AppendBytes(b, name)
	b = op.AppendBytes(b, w.Node)
	b = op.AppendUvarint(b, w.Client)
	return ForLock(appendTiming(b, timing))
}

// SetWaiters encodes a command that changes waiters of one node, in order. The result's Bytes has the op.Code of each
// change, which is op.Full if there are too many locks or waiters. Pausing or removing a waiter withdraws its offer, but
// never affects a lock that has been renewed.
func SetWaiters(node string, changes []WaiterChange) []byte {
	b := newCommand(kindSetWaiters)
	b = op.AppendBytes(b, node)
	b = op.AppendUvarint(b, uint64(len(changes)))
	for _, c := range changes {
		b = op.AppendBytes(b, c.Lock)
		b = op.AppendUvarint(b, c.Client)
		b = op.AppendUvarint(b, uint64(c.StopGrace))
		b = op.AppendUvarint(b, uint64(c.Lease))
		b = append(b, byte(c.Mode))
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
	d := newDecoder(b)
	v := d.Byte()
	locks, _ := d.locks()
	exits := d.lockExits()
	if v != version || !d.done() {
		return nil, nil, errFormat
	}
	return locks, exits, nil
}

// Locks returns the locks of this replica. It is safe for concurrent use.
func (sm *StateMachine) Locks() LockTable {
	sm.mu.RLock()
	defer sm.mu.RUnlock()
	table := LockTable{Locks: maps.Clone(sm.locks)}
	if sm.lockEra != sm.era {
		table.EraIndex = sm.eraIndex
	}
	return table
}

// LockTableSize returns the number of locks plus that of their waiters. It is safe for concurrent use.
func (sm *StateMachine) LockTableSize() int {
	sm.mu.RLock()
	defer sm.mu.RUnlock()
	return len(sm.locks) + sm.waiters
}

// Lock returns one lock of this replica, which is vacant if it does not exist. It is safe for concurrent use.
func (sm *StateMachine) Lock(name string) Lock {
	sm.mu.RLock()
	defer sm.mu.RUnlock()
	return sm.getLock(name)
}

func (sm *StateMachine) getLock(name string) Lock {
	l := sm.locks[name]
	l.Legion = name
	l.Era = sm.era
	l.EraIndex = sm.eraIndex
	return l
}

// lockLeases is the leaseTable of the locks.
type lockLeases struct{ *StateMachine }

func (ll lockLeases) get(name string) State { return ll.getLock(name).State }

// put stores the result of a lease command. The end of an offer also changes the queue.
func (ll lockLeases) put(s State, _ string) {
	l := ll.getLock(s.Legion)
	if l.InHold() && s.Phase == Releasing { // a delayed handover, which would end in the revocation of the hold
		return
	}
	if s.Phase == Vacant && s.Reason == Expired {
		ll.recordExit(l, ExitReport{Reason: ExitLost, At: l.Run.Renewed})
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
	ll.putLock(l)
}

// putLock stores l, or deletes it if it is unused. It keeps nothing of an ended epoch; see recordExit.
func (sm *StateMachine) putLock(l Lock) {
	if l.Phase == Vacant {
		l.State = State{Legion: l.Legion}
		l.Run = LockRun{}
	}
	sm.mu.Lock()
	defer sm.mu.Unlock()
	sm.waiters += len(l.Waiters) - len(sm.locks[l.Legion].Waiters)
	sm.locks[l.Legion] = l
	if l.Phase == Vacant && len(l.Waiters) == 0 {
		delete(sm.locks, l.Legion)
	}
}

func (sm *StateMachine) applyLock(index uint64, d *decoder) op.Result {
	switch kind := d.Byte(); kind {
	case kindGrant:
		return sm.grantLock(index, d)
	case kindSetWaiters:
		return sm.setWaiters(d)
	case kindEndEraWait:
		return sm.endEraWait(d)
	case kindDropWaiters:
		return sm.dropWaiters(d)
	case kindRenewLock:
		return sm.renewLock(index, d)
	case kindFinishLock:
		return sm.finishLock(index, d)
	case kindStopLock:
		return sm.stopLock(d)
	default:
		return applyLease(lockLeases{sm}, kind, index, d)
	}
}

func (sm *StateMachine) grantLock(index uint64, d *decoder) op.Result {
	name := d.text()
	node := d.text()
	client := d.Uvarint()
	timing := d.timing()
	if !d.done() || !timing.valid() {
		return op.Result{Code: op.Invalid}
	}

	l := sm.getLock(name)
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
	l.Epoch = sm.nextEpoch(index)
	sm.putLock(l)
	sm.mu.Lock()
	sm.maxEpoch = l.Epoch
	sm.lockEra = sm.era
	sm.mu.Unlock()
	return op.Result{Num: int64(l.Epoch)}
}

func (sm *StateMachine) setWaiters(d *decoder) op.Result {
	node := d.text()
	changes := make([]WaiterChange, d.count(MaxWaiters))
	for i := range changes {
		c := WaiterChange{Lock: d.text(), Client: d.Uvarint(), StopGrace: d.duration(), Lease: d.duration(), Mode: WaiterMode(d.Byte())}
		tooLong := c.StopGrace > MaxStopGrace || c.Lease > MaxLockLease
		d.invalid = d.invalid || c.Lock == "" || tooLong || c.Mode < WaiterReady || c.Mode > WaiterGone
		changes[i] = c
	}

	if !d.done() || node == "" || node == External {
		return op.Result{Code: op.Invalid}
	}

	codes := make([]byte, len(changes))
	for i, c := range changes {
		codes[i] = byte(sm.setWaiter(node, c))
	}
	return op.Result{Bytes: codes}
}

func (sm *StateMachine) setWaiter(node string, c WaiterChange) op.Code {
	l := sm.getLock(c.Lock)
	_, exists := sm.locks[c.Lock]
	w := Waiter{Node: node, Client: c.Client, StopGrace: c.StopGrace, Lease: c.Lease, Paused: c.Mode == WaiterPaused}
	l.Waiters = slices.Clone(l.Waiters)
	switch i := l.Find(node, c.Client); {
	case i >= 0 && c.Mode == WaiterGone:
		l.Waiters = slices.Delete(l.Waiters, i, i+1)
	case i >= 0:
		l.Waiters[i] = w
	case c.Mode == WaiterGone:
		return op.OK
	case sm.waiters >= MaxWaiters, !exists && len(sm.locks) >= MaxLocks:
		return op.Full
	default:
		l.Waiters = append(l.Waiters, w)
	}

	// As in R27, an offer may end at any time: the client cannot start before a renewal, which is now refused.
	if c.Mode != WaiterReady && l.Phase == Offered && l.Holder == node && l.Incarnation == c.Client {
		l.Phase = Vacant
	}

	sm.putLock(l)
	return op.OK
}

func (sm *StateMachine) dropWaiters(d *decoder) op.Result {
	node := d.text()
	if !d.done() {
		return op.Result{Code: op.Invalid}
	}

	for _, name := range sortedKeys(sm.locks) {
		l := sm.locks[name]
		l.Waiters = slices.DeleteFunc(slices.Clone(l.Waiters), func(w Waiter) bool { return w.Node == node })
		// Only an offer ends here. A client that has renewed may be running, even if its node is down.
		if l.Phase == Offered && l.Holder == node {
			l.Phase = Vacant
		}
		sm.putLock(l)
	}
	return op.Result{}
}

func (sm *StateMachine) endEraWait(d *decoder) op.Result {
	eraIndex := d.Uvarint()
	if !d.done() {
		return op.Result{Code: op.Invalid}
	}
	if eraIndex != sm.eraIndex {
		return op.Result{Code: op.Refused}
	}

	sm.mu.Lock()
	defer sm.mu.Unlock()
	sm.lockEra = sm.era
	return op.Result{}
}

// revokeLocks starts a new era for the locks, and empties their queues. sm.mu must be held.
func (sm *StateMachine) revokeLocks(index uint64) {
	sm.waiters = 0
	for name, l := range sm.locks {
		if l.Phase == Vacant {
			delete(sm.locks, name)
			continue
		}
		l.Phase = Revoked
		l.RenewIndex = index
		l.Waiters = nil
		sm.locks[name] = l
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
			b = op.AppendBytes(b, w.Node)
			b = op.AppendUvarint(b, w.Client)
			b = op.AppendUvarint(b, uint64(w.StopGrace))
			b = op.AppendUvarint(b, uint64(w.Lease))
			b = append(b, byte(mode))
		}
	}
	return b
}

// locks is the inverse of appendLocks. It also returns the number of waiters.
func (d *decoder) locks() (locks map[string]Lock, waiters int) {
	locks = map[string]Lock{}
	n := d.count(MaxLocks)
	for range n {
		l := Lock{State: d.state(), Run: d.lockRun()}
		for range d.count(MaxWaiters - waiters) {
			l.Waiters = append(l.Waiters, Waiter{
				Node:      d.text(),
				Client:    d.Uvarint(),
				StopGrace: d.duration(),
				Lease:     d.duration(),
				Paused:    WaiterMode(d.Byte()) == WaiterPaused,
			})
		}
		locks[l.Legion] = l
		waiters += len(l.Waiters)
	}

	d.invalid = d.invalid || len(locks) != n
	return locks, waiters
}
