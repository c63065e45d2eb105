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
func (t *StateMachine) Timed() bool { return false }

// Advance does nothing, because the lease state does not depend on log timestamps.
func (t *StateMachine) Advance(time.Duration) {}

// State returns the lease state of a legion, which is vacant if it was never granted. It is safe for concurrent use.
func (t *StateMachine) State(legion string) State {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.get(legion)
}

func (t *StateMachine) get(legion string) State {
	s, ok := t.legions[legion]
	if !ok {
		s.Legion = legion
	}
	s.Era = t.era
	s.EraIndex = t.eraIndex
	return s
}

// LegionsChanged returns a channel that is closed after the next restore, or the next command that is not for a lock. It is
// safe for concurrent use.
func (t *StateMachine) LegionsChanged() <-chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.changed == nil {
		t.changed = make(chan struct{})
	}
	return t.changed
}

func (t *StateMachine) notifyLegions() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.changed != nil {
		close(t.changed)
		t.changed = nil
	}
}

// Observe makes Apply call f when an existing grant changes: when it is renewed, handed over, revoked, released or
// expired, and for SetMaintenance. cause is that of WithCause, or "". Observe must be called before Apply.
func (t *StateMachine) Observe(f func(before, after State, cause string)) { t.observer = f }

func (t *StateMachine) put(s State, cause string) {
	if t.observer != nil {
		t.observer(t.get(s.Legion), s, cause)
	}
	t.mu.Lock()
	t.legions[s.Legion] = s
	t.mu.Unlock()
}

// Apply applies one committed command. It ignores the entry's timestamp.
func (t *StateMachine) Apply(index uint64, _ time.Duration, cmd []byte) op.Result {
	r := newDecoder(cmd)
	if r.Byte() != version {
		return op.Result{Code: op.Invalid}
	}

	kind := r.Byte()
	if kind != kindLock {
		defer t.notifyLegions()
	}
	switch kind {
	case kindGrant:
		return t.grant(index, r)
	case kindLock:
		return t.applyLock(index, r)
	case kindEra:
		return t.beginEra(index, r)
	case kindAddRun, kindFinishRun, kindSetSchedule, kindDisableJob:
		return t.applyJob(kind, index, r)
	case kindPreempt:
		if peek := *r; t.JobsRunning(t.get(peek.text()).Epoch) {
			return op.Result{Code: op.Refused}
		}
		return handover(t, r)
	case kindStartHoldDown:
		return t.startHoldDown(r)
	case kindEndHoldDown:
		return t.endHoldDown(r)
	case kindPrefer:
		return t.prefer(r)
	case kindClearStanding:
		return t.clearStanding(r)
	case kindSetMaintenance:
		return t.setMaintenance(index, r)
	case kindReserveUnlordTime:
		return t.reserveUnlordTime(r)
	case kindReportUnlord:
		return t.reportUnlord(r)
	}
	return applyLease(t, kind, index, r)
}

// leaseTable stores the leases of either the legions or the locks.
type leaseTable interface {
	get(name string) State
	put(s State, cause string)
}

// applyLease applies one of the commands that legions and locks share.
func applyLease(t leaseTable, kind byte, index uint64, r *decoder) op.Result {
	switch kind {
	case kindRenew:
		return renew(t, index, r)
	case kindHandover:
		return handover(t, r)
	case kindRevoke:
		return revoke(t, r)
	case kindRelease:
		return release(t, index, r)
	case kindExpire:
		return expire(t, index, r)
	}
	return op.Result{Code: op.Invalid}
}

// Read executes a Query or QueryLocks. Any other command returns op.Invalid.
func (t *StateMachine) Read(cmd []byte) op.Result {
	if bytes.Equal(cmd, QueryLocks()) {
		t.mu.RLock()
		defer t.mu.RUnlock()
		b := appendLocks([]byte{version}, t.locks)
		return op.Result{Bytes: appendLockExits(b, t.lockExits)}
	}
	r := newDecoder(cmd)
	v := r.Byte()
	kind := r.Byte()
	legion := r.text()
	if v != version || kind != kindQuery || !r.done() {
		return op.Result{Code: op.Invalid}
	}
	return op.Result{Bytes: appendState([]byte{version}, t.State(legion))}
}

func (t *StateMachine) grant(index uint64, r *decoder) op.Result {
	legion := r.text()
	node := r.text()
	incarnation := r.Uvarint()
	vacancyIndex := r.Uvarint()
	timing := r.timing()
	if !r.done() || legion == "" || node == "" || !timing.valid() {
		return op.Result{Code: op.Invalid}
	}

	s := t.get(legion)
	// Only a vacant lease is granted. The index refuses a delayed grant that was decided for an earlier vacancy.
	if s.Phase != Vacant || s.VacancyIndex != vacancyIndex {
		return op.Result{Code: op.Refused}
	}
	if s.Maintenance.Stopped { // R42
		return op.Result{Code: op.Refused}
	}
	if _, ok := t.legions[legion]; !ok && len(t.legions) >= maxLegions {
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
	s.Epoch = t.nextEpoch(index)
	t.mu.Lock()
	t.maxEpoch = s.Epoch
	t.legions[legion] = s
	t.mu.Unlock()
	return op.Result{Num: int64(s.Epoch)}
}

// nextEpoch returns the epoch of a grant at the given log index (R1).
func (t *StateMachine) nextEpoch(index uint64) uint64 {
	return max(t.era<<eraShift|index&(1<<eraShift-1), t.maxEpoch+1)
}

func renew(t leaseTable, index uint64, r *decoder) op.Result {
	node := r.text()
	incarnation := r.Uvarint()
	n := r.count(maxLegions)
	list := make([]Renewal, n)
	for i := range list {
		list[i] = Renewal{Legion: r.text(), Epoch: r.Uvarint(), Seq: r.Uvarint()}
	}
	if !r.done() {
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

func handover(t leaseTable, r *decoder) op.Result {
	legion := r.text()
	epoch := r.Uvarint()
	to := r.text()
	cause := r.cause()
	if !r.done() {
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

func revoke(t leaseTable, r *decoder) op.Result {
	legion := r.text()
	epoch := r.Uvarint()
	if !r.done() {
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

func release(t leaseTable, index uint64, r *decoder) op.Result {
	legion := r.text()
	epoch := r.Uvarint()
	incarnation := r.Uvarint()
	reason := Reason(r.Byte())
	cause := r.cause()
	if !r.done() || reason == NoReason || reason > Declined {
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

func expire(t leaseTable, index uint64, r *decoder) op.Result {
	legion := r.text()
	epoch := r.Uvarint()
	renewIndex := r.Uvarint()
	if !r.done() {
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

func (t *StateMachine) beginEra(index uint64, r *decoder) op.Result {
	seconds := r.Uvarint()
	backupAge := r.Uvarint()
	if !r.done() {
		return op.Result{Code: op.Invalid}
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	t.era++
	t.eraIndex = index
	t.maxEpoch = epochBound(t.maxEpoch, seconds, backupAge)

	// The lost entries may have renewed any lease, so each must expire from now on (R28). The map order has no effect.
	for name, s := range t.legions {
		if s.Phase == Vacant {
			s.VacancyIndex = index
		} else if s.Holder != External {
			s.Phase = Revoked
			s.RenewIndex = index
		}
		t.legions[name] = s
	}

	t.revokeLocks(index)
	return op.Result{Num: int64(t.era)}
}
