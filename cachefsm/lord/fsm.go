package lord

import (
	"bytes"
	"sync"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// StateMachine is the replicated state machine that holds the leases of all legions. Create it with New.
type StateMachine struct {
	mu        sync.RWMutex     // Apply locks it only to write, since it is the only writer
	legions   map[string]State // by name
	jobs      map[jobKey]Job
	locks     map[string]Lock     // by name
	lockExits map[string]LockExit // by name
	waiters   int                 // in all locks
	lockEra   uint64              // latest era whose wait for earlier locks has ended
	maxEpoch  uint64              // no epoch granted so far is higher; a new era raises it
	era       uint64
	eraIndex  uint64
	observer  func(before, after State, cause string)
	changed   chan struct{} // see LegionsChanged; nil if no caller waits
	lockLost  func(Lock)
}

// New returns an empty state machine.
func New() *StateMachine {
	return &StateMachine{legions: map[string]State{}, jobs: map[jobKey]Job{}, locks: map[string]Lock{}, lockExits: map[string]LockExit{}}
}

// Timed returns false: this state machine needs no log entries to advance time, because the granter measures lease
// expiry.
func (sm *StateMachine) Timed() bool { return false }

// Advance does nothing, because the lease state does not depend on log timestamps.
func (sm *StateMachine) Advance(time.Duration) {}

// State returns the lease state of a legion, which is vacant if it was never granted. It is safe for concurrent use.
func (sm *StateMachine) State(legion string) State {
	sm.mu.RLock()
	defer sm.mu.RUnlock()
	return sm.get(legion)
}

func (sm *StateMachine) get(legion string) State {
	s, ok := sm.legions[legion]
	if !ok {
		s.Legion = legion
	}
	s.Era = sm.era
	s.EraIndex = sm.eraIndex
	return s
}

// LegionsChanged returns a channel that is closed after the next restore, or the next command that is not for a lock. It is
// safe for concurrent use.
func (sm *StateMachine) LegionsChanged() <-chan struct{} {
	sm.mu.Lock()
	defer sm.mu.Unlock()
	if sm.changed == nil {
		sm.changed = make(chan struct{})
	}
	return sm.changed
}

func (sm *StateMachine) notifyLegions() {
	sm.mu.Lock()
	defer sm.mu.Unlock()
	if sm.changed != nil {
		close(sm.changed)
		sm.changed = nil
	}
}

// Observe makes Apply call f when an existing grant changes: when it is renewed, handed over, revoked, released or
// expired, and for SetMaintenance. cause is that of WithCause, or "". Observe must be called before Apply.
func (sm *StateMachine) Observe(f func(before, after State, cause string)) { sm.observer = f }

func (sm *StateMachine) put(s State, cause string) {
	if sm.observer != nil {
		sm.observer(sm.get(s.Legion), s, cause)
	}
	sm.mu.Lock()
	sm.legions[s.Legion] = s
	sm.mu.Unlock()
}

// Apply applies one committed command. It ignores the entry's timestamp.
func (sm *StateMachine) Apply(index uint64, _ time.Duration, cmd []byte) op.Result {
	d := newDecoder(cmd)
	if d.Byte() != version {
		return op.Result{Code: op.Invalid}
	}

	kind := d.Byte()
	if kind != kindLock {
		defer sm.notifyLegions()
	}

	switch kind {
	case kindGrant:
		return sm.grant(index, d)
	case kindLock:
		return sm.applyLock(index, d)
	case kindEra:
		return sm.beginEra(index, d)
	case kindAddRun, kindFinishRun, kindSetSchedule, kindDisableJob:
		return sm.applyJob(kind, index, d)
	case kindPreempt:
		if peek := *d; sm.JobsRunning(sm.get(peek.text()).Epoch) {
			return op.Result{Code: op.Refused}
		}
		return handover(sm, d)
	case kindStartHoldDown:
		return sm.startHoldDown(d)
	case kindEndHoldDown:
		return sm.endHoldDown(d)
	case kindPrefer:
		return sm.prefer(d)
	case kindClearStanding:
		return sm.clearStanding(d)
	case kindSetMaintenance:
		return sm.setMaintenance(index, d)
	case kindReserveUnlordTime:
		return sm.reserveUnlordTime(d)
	case kindReportUnlord:
		return sm.reportUnlord(d)
	}
	return applyLease(sm, kind, index, d)
}

// leaseTable stores the leases of either the legions or the locks.
type leaseTable interface {
	get(name string) State
	put(s State, cause string)
}

// applyLease applies one of the commands that legions and locks share.
func applyLease(t leaseTable, kind byte, index uint64, d *decoder) op.Result {
	switch kind {
	case kindRenew:
		return renew(t, index, d)
	case kindHandover:
		return handover(t, d)
	case kindRevoke:
		return revoke(t, d)
	case kindRelease:
		return release(t, index, d)
	case kindExpire:
		return expire(t, index, d)
	}
	return op.Result{Code: op.Invalid}
}

// Read executes a Query or QueryLocks. Any other command returns op.Invalid.
func (sm *StateMachine) Read(cmd []byte) op.Result {
	if bytes.Equal(cmd, QueryLocks()) {
		sm.mu.RLock()
		defer sm.mu.RUnlock()
		b := appendLocks([]byte{version}, sm.locks)
		return op.Result{Bytes: appendLockExits(b, sm.lockExits)}
	}

	d := newDecoder(cmd)
	v := d.Byte()
	kind := d.Byte()
	legion := d.text()
	if v != version || kind != kindQuery || !d.done() {
		return op.Result{Code: op.Invalid}
	}
	return op.Result{Bytes: appendState([]byte{version}, sm.State(legion))}
}

func (sm *StateMachine) grant(index uint64, d *decoder) op.Result {
	legion := d.text()
	node := d.text()
	incarnation := d.Uvarint()
	vacancyIndex := d.Uvarint()
	timing := d.timing()
	if !d.done() || legion == "" || node == "" || !timing.valid() {
		return op.Result{Code: op.Invalid}
	}

	s := sm.get(legion)
	// Only a vacant lease is granted. The index refuses a delayed grant that was decided for an earlier vacancy.
	if s.Phase != Vacant || s.VacancyIndex != vacancyIndex {
		return op.Result{Code: op.Refused}
	}
	if s.Maintenance.Stopped { // R42
		return op.Result{Code: op.Refused}
	}
	if _, ok := sm.legions[legion]; !ok && len(sm.legions) >= maxLegions {
		return op.Result{Code: op.Full}
	}

	s.Phase = Offered
	s.Holder = node
	s.Incarnation = incarnation
	s.Successor = ""
	s.Timing = timing
	s.LastFailure = ""
	if node == External {
		s.Phase = Held
	}

	s.RenewIndex = index
	s.RenewSeq = 0
	s.UnlordTime = 0
	s.Epoch = sm.nextEpoch(index)
	sm.mu.Lock()
	sm.maxEpoch = s.Epoch
	sm.legions[legion] = s
	sm.mu.Unlock()
	return op.Result{Num: int64(s.Epoch)}
}

// nextEpoch returns the epoch of a grant at the given log index (R1).
func (sm *StateMachine) nextEpoch(index uint64) uint64 {
	return max(sm.era<<eraShift|index&(1<<eraShift-1), sm.maxEpoch+1)
}

func renew(t leaseTable, index uint64, d *decoder) op.Result {
	node := d.text()
	incarnation := d.Uvarint()
	n := d.count(maxLegions)
	list := make([]Renewal, n)
	for i := range list {
		list[i] = Renewal{Legion: d.text(), Epoch: d.Uvarint(), Seq: d.Uvarint()}
	}
	if !d.done() {
		return op.Result{Code: op.Invalid}
	}

	out := op.Result{Code: op.Refused, Bytes: make([]byte, n)}
	for i, one := range list {
		code := renewOne(t, index, node, incarnation, one)
		out.Bytes[i] = byte(code)
		if code == op.OK {
			out.Code = op.OK
		}
	}
	return out
}

func renewOne(t leaseTable, index uint64, node string, incarnation uint64, one Renewal) op.Code {
	s := t.get(one.Legion)
	// A revoked lease is never extended, so it expires even if its holder keeps renewing.
	if !s.HeldBy(node, incarnation, one.Epoch) || s.Phase == Revoked {
		return op.Refused
	}

	// Ignore a delayed duplicate of an older renewal. It must not postpone expiry after its sender has died.
	if one.Seq <= s.RenewSeq {
		return op.OK
	}
	if s.Phase == Offered {
		s.Phase = Held
	}

	s.RenewIndex = index
	s.RenewSeq = one.Seq
	if one.Seq >= clearSuspensionSeq {
		s.Suspended = withoutMark(s.Suspended, node)
	}

	t.put(s, "")
	return op.OK
}

func handover(t leaseTable, d *decoder) op.Result {
	legion := d.text()
	epoch := d.Uvarint()
	to := d.text()
	cause := d.cause()
	if !d.done() {
		return op.Result{Code: op.Invalid}
	}

	s := t.get(legion)
	if s.Phase != Held || s.Epoch != epoch {
		return op.Result{Code: op.Refused}
	}

	s.Phase = Releasing
	s.Successor = to
	t.put(s, cause)
	return op.Result{}
}

func revoke(t leaseTable, d *decoder) op.Result {
	legion := d.text()
	epoch := d.Uvarint()
	if !d.done() {
		return op.Result{Code: op.Invalid}
	}

	s := t.get(legion)
	if s.Phase != Releasing || s.Epoch != epoch {
		return op.Result{Code: op.Refused}
	}

	// The holder may still be running, so the lease becomes vacant only by a release or by expiry.
	s.Phase = Revoked
	t.put(s, "")
	return op.Result{}
}

func release(t leaseTable, index uint64, d *decoder) op.Result {
	legion := d.text()
	epoch := d.Uvarint()
	incarnation := d.Uvarint()
	reason := Reason(d.Byte())
	cause := d.cause()
	if !d.done() || reason == NoReason || reason > Declined {
		return op.Result{Code: op.Invalid}
	}

	s := t.get(legion)
	// A release proves only that the workload of this epoch and incarnation has stopped.
	if s.Phase == Vacant || s.Epoch != epoch || s.Incarnation != incarnation {
		return op.Result{Code: op.Refused}
	}

	switch reason {
	case Dead:
		s.Dead = withMark(s.Dead, s.Holder, incarnation)
	case Failed:
		s.Suspended = withMark(s.Suspended, s.Holder, s.Suspended[s.Holder]+1)
		s.LastFailure = cause
	case Planned:
		s.Suspended = withoutMark(s.Suspended, s.Holder)
	}
	if reason != Failed && s.Standing.Unlord[s.Holder].Epoch == epoch { // a retry succeeded, possibly after the node died
		s.Standing.Unlord = withMark(s.Standing.Unlord, s.Holder, UnlordResult{Epoch: epoch})
	}

	s.Phase = Vacant
	s.VacancyIndex = index
	s.Reason = reason
	s.Successor = ""
	t.put(s, cause)
	return op.Result{}
}

func expire(t leaseTable, index uint64, d *decoder) op.Result {
	legion := d.text()
	epoch := d.Uvarint()
	renewIndex := d.Uvarint()
	if !d.done() {
		return op.Result{Code: op.Invalid}
	}

	s := t.get(legion)
	// The granter has timed the renewal at renewIndex. Its wait proves nothing if a later one has committed.
	if s.Phase == Vacant || s.Epoch != epoch || s.RenewIndex != renewIndex || s.Holder == External {
		return op.Result{Code: op.Refused}
	}

	s.Reason = Expired
	if s.Phase == Offered {
		s.Reason = Missed
	}

	s.Phase = Vacant
	s.VacancyIndex = index
	s.Successor = ""
	t.put(s, "")
	return op.Result{}
}

func (sm *StateMachine) beginEra(index uint64, d *decoder) op.Result {
	seconds := d.Uvarint()
	backupAge := d.Uvarint()
	if !d.done() {
		return op.Result{Code: op.Invalid}
	}

	sm.mu.Lock()
	defer sm.mu.Unlock()
	sm.era++
	sm.eraIndex = index
	sm.maxEpoch = epochBound(sm.maxEpoch, seconds, backupAge)

	// The lost entries may have renewed any lease, so each must expire from now on (R28). The map order has no effect.
	for name, s := range sm.legions {
		if s.Phase == Vacant {
			s.VacancyIndex = index
		} else if s.Holder != External {
			s.Phase = Revoked
			s.RenewIndex = index
		}
		sm.legions[name] = s
	}

	sm.revokeLocks(index)
	return op.Result{Num: int64(sm.era)}
}
