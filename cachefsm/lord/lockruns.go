package lord

import (
	"math"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// This file records who holds a lock and how its last holder ended. The times are readings of the wall clock of the
// holder's node. They serve listings and health, and never decide a lease.

// These constants determine the replicated state.
const (
	// StableRun is how long a holder must run to reset LockExit.Failures.
	StableRun = time.Minute
	// FailingAfter is the value of LockExit.Failures from which a lock is failing.
	FailingAfter = 3

	maxLockExits = 1024
)

// LockProcess describes the client that holds a lock.
type LockProcess struct {
	UID, PID  uint64 // PID is 0 if the process is outside the node's PID namespace
	Required  bool   // its node has the lock in lock-required
	AppSocket bool   // it uses the app socket instead of the admin socket
}

// LockRun describes the current epoch of a lock. It is zero until the first renewal.
type LockRun struct {
	LockProcess
	Since, Renewed time.Time // of the client's first and latest renewal
	StopRequested  bool      // by StopLock
	HoldUntil      time.Time // not zero once the processes have exited and the node keeps the lock (R40)
}

// InHold reports whether the holder's processes have exited, and its node keeps the lock.
func (l Lock) InHold() bool { return !l.Run.HoldUntil.IsZero() }

// ExitReason is the way in which a holder ended.
type ExitReason string

// The values are stored in the raft log, and are those of the API.
const (
	ExitReleased   ExitReason = "released"   // the client reported no reason
	ExitFinished   ExitReason = "exited"     // on its own, or after a time limit
	ExitTerminated ExitReason = "terminated" // by a signal to the client
	ExitDrained    ExitReason = "drained"
	ExitStopped    ExitReason = "stopped" // by StopLock
	ExitLost       ExitReason = "lost"    // the lease ran out
)

// Valid reports whether r is one of the defined reasons.
func (r ExitReason) Valid() bool {
	switch r {
	case ExitReleased, ExitFinished, ExitTerminated, ExitDrained, ExitStopped, ExitLost:
		return true
	}
	return false
}

// ExitReport is how a holder ended. The JSON form is part of the upgrade handoff.
type ExitReport struct {
	Reason ExitReason `json:"reason"`
	Code   uint8      `json:"code"`             // exit code of `cohort lock`
	Killed bool       `json:"killed,omitempty"` // a planned stop ended in SIGKILL
	At     time.Time  `json:"at"`
}

// LockExit is the outcome of the last holder of a lock.
type LockExit struct {
	ExitReport
	Node     string
	Epoch    uint64
	Failures uint64 // consecutive holders that failed before StableRun
	Required bool   // see LockProcess; such a record is evicted last
}

// RenewLock encodes a client's renewal, which acts as Renew does and also records the client. The result's Num is 1 if
// StopLock applies to the epoch.
func RenewLock(node string, client uint64, one Renewal, p LockProcess, at time.Time) []byte {
	b := appendLockRenewal(newCommand(kindRenewLock), node, client, one)
	b = appendProcess(b, p)
	return ForLock(appendTime(b, at))
}

// FinishLock encodes a command which asserts that all processes of an epoch have exited, and records how. It releases the
// lock if holdUntil is zero, or if the epoch was stopped or revoked. Otherwise it ends a handover and renews the lease
// (R40). It may be repeated; the first report counts.
func FinishLock(node string, client uint64, one Renewal, exit ExitReport, holdUntil time.Time) []byte {
	b := appendLockRenewal(newCommand(kindFinishLock), node, client, one)
	b = appendExitReport(b, exit)
	return ForLock(appendTime(b, holdUntil))
}

// StopLock encodes a command that requests the planned stop of one epoch's holder, and ends or forbids its hold (R43).
func StopLock(name string, epoch uint64) []byte {
	b := op.AppendBytes(newCommand(kindStopLock), name)
	return ForLock(op.AppendUvarint(b, epoch))
}

// ObserveLostLocks makes Apply call f once for each holder whose lease ran out, whether the client reports that or the
// lease expires. It must be called before Apply.
func (sm *StateMachine) ObserveLostLocks(f func(Lock)) { sm.lockLost = f }

// LastExit returns the outcome of a lock's last holder. Its Epoch is 0 if none is recorded. It is safe for concurrent use.
func (sm *StateMachine) LastExit(name string) LockExit {
	sm.mu.RLock()
	defer sm.mu.RUnlock()
	return sm.lockExits[name]
}

func (sm *StateMachine) renewLock(index uint64, d *decoder) op.Result {
	node, client, one := d.lockRenewal()
	process := d.process()
	at := d.time()
	if !d.done() || one.Seq == 0 {
		return op.Result{Code: op.Invalid}
	}

	// A client that has asserted its exit must not run again, because StopLock ends a hold without waiting.
	if sm.getLock(one.Legion).InHold() {
		return op.Result{Code: op.Refused}
	}
	if code := renewOne(lockLeases{sm}, index, node, client, one); code != op.OK {
		return op.Result{Code: code}
	}

	l := sm.getLock(one.Legion)
	if l.Run.Since.IsZero() {
		l.Run.Since = at
	}
	l.Run.LockProcess = process
	l.Run.Renewed = at
	sm.putLock(l)

	if last := sm.lockExits[l.Legion]; last.Failures > 0 && at.Sub(l.Run.Since) >= StableRun {
		last.Failures = 0
		sm.putExit(l.Legion, last)
	}
	return op.Result{Num: int64(bit(l.Run.StopRequested))}
}

func (sm *StateMachine) finishLock(index uint64, d *decoder) op.Result {
	node, client, one := d.lockRenewal()
	exit := d.exitReport()
	holdUntil := d.time()
	if !d.done() {
		return op.Result{Code: op.Invalid}
	}

	// Only the client of this epoch knows that its processes have exited (R39).
	l := sm.getLock(one.Legion)
	if !l.HeldBy(node, client, one.Epoch) {
		return op.Result{Code: op.Refused}
	}
	sm.recordExit(l, exit)

	mayHold := (l.Phase == Held || l.Phase == Releasing) && !l.Run.StopRequested
	if holdUntil.IsZero() || !mayHold {
		sm.vacate(l)
		return op.Result{}
	}

	l.Phase = Held // the processes are gone, so a handover has nothing left to stop
	l.Run.HoldUntil = holdUntil
	sm.putLock(l)
	return op.Result{Code: renewOne(lockLeases{sm}, index, node, client, one)}
}

func (sm *StateMachine) stopLock(d *decoder) op.Result {
	name := d.text()
	epoch := d.Uvarint()
	if !d.done() {
		return op.Result{Code: op.Invalid}
	}

	l := sm.getLock(name)
	if l.Phase == Vacant || l.Phase == Offered || l.Epoch != epoch {
		return op.Result{Code: op.Refused}
	}
	if l.InHold() { // the client has already confirmed that its processes are gone
		sm.vacate(l)
		return op.Result{}
	}

	// The holder may be running, so the lock becomes vacant only by its release or by expiry.
	l.Run.StopRequested = true
	if l.Phase == Held {
		l.Phase = Releasing
	}
	sm.putLock(l)
	return op.Result{}
}

// vacate ends the epoch of l, whose processes must have exited.
func (sm *StateMachine) vacate(l Lock) {
	l.Phase = Vacant
	l.Reason = Planned
	lockLeases{sm}.put(l.State, "")
}

// recordExit records how the holder of l ended, unless it never started or its exit is recorded already.
func (sm *StateMachine) recordExit(l Lock, exit ExitReport) {
	if l.Run.Since.IsZero() || l.InHold() {
		return
	}
	if exit.Reason == ExitLost && sm.lockLost != nil {
		sm.lockLost(l)
	}
	if l.Run.StopRequested && exit.Reason != ExitFinished {
		exit.Reason = ExitStopped
	}

	// A required lock guards a service, which must not exit at all. A pipeline hides a crash behind exit code 0.
	succeeded := exit.Reason == ExitFinished && exit.Code == 0 && !l.Run.Required
	failures := sm.lockExits[l.Legion].Failures
	switch {
	case succeeded, exit.At.Sub(l.Run.Since) >= StableRun:
		failures = 0
	case exit.Reason == ExitFinished && !l.Run.StopRequested, exit.Reason == ExitLost:
		failures++
	case failures < FailingAfter:
		failures = 0 // a planned stop interrupts a series, but does not show that a failing program works again
	}
	sm.putExit(l.Legion, LockExit{ExitReport: exit, Node: l.Holder, Epoch: l.Epoch, Failures: failures, Required: l.Run.Required})
}

// putExit stores e. If the table is full, it evicts the oldest record, but those of required locks last, so that an
// application cannot hide a failing service by using many names.
func (sm *StateMachine) putExit(name string, e LockExit) {
	sm.mu.Lock()
	defer sm.mu.Unlock()
	sm.lockExits[name] = e
	if len(sm.lockExits) <= maxLockExits {
		return
	}

	// Epochs are unique, so the result does not depend on the order of the map.
	victimName := ""
	victim := LockExit{Required: true, Epoch: math.MaxUint64}
	for otherName, other := range sm.lockExits {
		evictsFirst := (victim.Required && !other.Required) || (victim.Required == other.Required && other.Epoch < victim.Epoch)
		if evictsFirst && otherName != name {
			victimName = otherName
			victim = other
		}
	}
	delete(sm.lockExits, victimName)
}

func appendLockRenewal(b []byte, node string, client uint64, one Renewal) []byte {
	b = op.AppendBytes(b, node)
	b = op.AppendBytes(b, one.Legion)
	b = op.AppendUvarint(b, client)
	b = op.AppendUvarint(b, one.Epoch)
	return op.AppendUvarint(b, one.Seq)
}

func (d *decoder) lockRenewal() (node string, client uint64, one Renewal) {
	node = d.text()
	one.Legion = d.text()
	client = d.Uvarint()
	one.Epoch = d.Uvarint()
	one.Seq = d.Uvarint()
	return node, client, one
}

func appendProcess(b []byte, p LockProcess) []byte {
	b = op.AppendUvarint(b, p.UID)
	b = op.AppendUvarint(b, p.PID)
	b = append(b, bit(p.Required))
	return append(b, bit(p.AppSocket))
}

func (d *decoder) process() LockProcess {
	return LockProcess{UID: d.Uvarint(), PID: d.Uvarint(), Required: d.bool(), AppSocket: d.bool()}
}

func appendLockRun(b []byte, run LockRun) []byte {
	b = appendProcess(b, run.LockProcess)
	b = appendTime(b, run.Since)
	b = appendTime(b, run.Renewed)
	b = appendTime(b, run.HoldUntil)
	return append(b, bit(run.StopRequested))
}

func (d *decoder) lockRun() LockRun {
	return LockRun{LockProcess: d.process(), Since: d.time(), Renewed: d.time(), HoldUntil: d.time(), StopRequested: d.bool()}
}

func appendExitReport(b []byte, e ExitReport) []byte {
	b = op.AppendBytes(b, string(e.Reason))
	b = append(b, e.Code)
	b = append(b, bit(e.Killed))
	return appendTime(b, e.At)
}

func (d *decoder) exitReport() ExitReport {
	e := ExitReport{Reason: ExitReason(d.text()), Code: d.Byte(), Killed: d.bool(), At: d.time()}
	d.invalid = d.invalid || !e.Reason.Valid()
	return e
}

func appendLockExits(b []byte, exits map[string]LockExit) []byte {
	b = op.AppendUvarint(b, uint64(len(exits)))
	for _, name := range sortedKeys(exits) {
		e := exits[name]
		b = op.AppendBytes(b, name)
		b = appendExitReport(b, e.ExitReport)
		b = op.AppendBytes(b, e.Node)
		b = op.AppendUvarint(b, e.Epoch)
		b = op.AppendUvarint(b, e.Failures)
		b = append(b, bit(e.Required))
	}
	return b
}

func (d *decoder) lockExits() map[string]LockExit {
	exits := map[string]LockExit{}
	n := d.count(maxLockExits)
	for range n {
		name := d.text()
		exits[name] = LockExit{ExitReport: d.exitReport(), Node: d.text(), Epoch: d.Uvarint(), Failures: d.Uvarint(), Required: d.bool()}
	}
	d.invalid = d.invalid || len(exits) != n
	return exits
}
