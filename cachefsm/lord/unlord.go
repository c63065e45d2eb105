package lord

import (
	"math"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// Unlimited is the State.UnlordTime of a holder that keeps the lease until its unlord hooks have succeeded.
const Unlimited time.Duration = math.MaxInt64

// UnlordResult records that a node's unlord hooks failed. The record remains after the failure is resolved, so that a
// delayed report cannot bring it back.
type UnlordResult struct {
	Epoch   uint64 `json:"epoch"`
	Failure string `json:"failure,omitempty"` // which hook failed and how; "" after a successful retry or ClearStanding
}

// Supersedes reports whether r is newer than old: it is of a later epoch, or resolves the failure of the same one.
func (r UnlordResult) Supersedes(old UnlordResult) bool {
	return r.Epoch > old.Epoch || (r.Epoch == old.Epoch && r.Failure == "" && old.Failure != "")
}

// Blocked reports whether the holder keeps the lease because an unlord hook has failed.
func (s State) Blocked() bool {
	r := s.Standing.Unlord[s.Holder]
	return (s.Phase == Held || s.Phase == Releasing) && s.UnlordTime == Unlimited && r.Epoch == s.Epoch && r.Failure != ""
}

// ReserveUnlordTime encodes a command that raises State.UnlordTime to d (R16). The holder sends it, because the granter
// may have other hooks or none. It is refused once the epoch has ended.
func ReserveUnlordTime(legion string, epoch uint64, d time.Duration) []byte {
	b := newCommand(kindReserveUnlordTime)
	b = op.AppendBytes(b, legion)
	b = op.AppendUvarint(b, epoch)
	return op.AppendUvarint(b, uint64(max(d, 0)))
}

// ReportUnlord encodes a command that records the result of a node's unlord hooks. It is refused unless r supersedes
// the node's record.
func ReportUnlord(legion, node string, r UnlordResult) []byte {
	b := newCommand(kindReportUnlord)
	b = op.AppendBytes(b, legion)
	b = op.AppendBytes(b, node)
	b = op.AppendUvarint(b, r.Epoch)
	return op.AppendBytes(b, r.Failure[:min(len(r.Failure), maxName)])
}

func (sm *StateMachine) reserveUnlordTime(r *decoder) op.Result {
	legion := r.text()
	epoch := r.Uvarint()
	d := r.duration()
	if !r.done() || legion == "" {
		return op.Result{Code: op.Invalid}
	}

	s := sm.get(legion)
	if s.Phase == Vacant || epoch != s.Epoch {
		return op.Result{Code: op.Refused}
	}

	s.UnlordTime = max(s.UnlordTime, d)
	sm.mu.Lock()
	defer sm.mu.Unlock()
	sm.legions[legion] = s
	return op.Result{}
}

func (sm *StateMachine) reportUnlord(d *decoder) op.Result {
	legion := d.text()
	node := d.text()
	result := UnlordResult{Epoch: d.Uvarint(), Failure: d.text()}
	if !d.done() || legion == "" || node == "" {
		return op.Result{Code: op.Invalid}
	}
	s := sm.get(legion)
	if result.Epoch > s.Epoch || !result.Supersedes(s.Standing.Unlord[node]) {
		return op.Result{Code: op.Refused}
	}
	s.Standing.Unlord = withMark(s.Standing.Unlord, node, result)
	return sm.putStanding(legion, s.Standing)
}

// withoutFailures returns a copy of results in which every failure is resolved.
func withoutFailures(results map[string]UnlordResult) (out map[string]UnlordResult) {
	for node, r := range results {
		out = withMark(out, node, UnlordResult{Epoch: r.Epoch})
	}
	return out
}
