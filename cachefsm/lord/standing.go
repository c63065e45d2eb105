package lord

import (
	"github.com/cohortd/cohort/cachefsm/op"
)

// AnyMember is the preferred node of a step-down that leaves the choice of the successor to the lord.
const AnyMember = "*"

// MaxHoldDownCount is the highest HoldDown.Count.
const MaxHoldDownCount = 1 << 16

// Standing is the replicated input of a legion's elections: the hold-downs and the result of the last step-down. It
// affects which node is elected, but never when a lease expires.
type Standing struct {
	HoldDowns      map[string]HoldDown     // by node ID
	Unlord         map[string]UnlordResult // by node ID; has no effect on elections
	Preferred      string                  // node ID that an operator chose as lord, AnyMember or ""; see State.Preferred
	PreferredEpoch uint64                  // epoch in which Preferred was set
}

// HoldDown records that a node's daemons or checks failed while it was lord. The zero value means that there is no record.
type HoldDown struct {
	Count  uint64 // number of hold-downs so far, which determines the duration
	Epoch  uint64 // epoch of the latest failure
	Active bool   // the node has not yet reported the end of the hold-down

	CheckOnly bool // every hold-down of the record was for a legion-check, and none for a daemon
}

// Preferred returns the node that an operator chose as lord, or "". The choice lapses when the lease is granted to
// another node.
func (s State) Preferred() string {
	if p := s.Standing; s.Epoch == p.PreferredEpoch || s.Holder == p.Preferred {
		return p.Preferred
	}
	return ""
}

// StartHoldDown encodes a command that holds down the holder of an epoch for the count-th time. It is refused once the
// epoch has ended. checkOnly is the new HoldDown.CheckOnly.
func StartHoldDown(legion string, epoch, count uint64, checkOnly bool) []byte {
	b := newCommand(kindStartHoldDown)
	b = op.AppendBytes(b, legion)
	b = op.AppendUvarint(b, epoch)
	b = op.AppendUvarint(b, count)
	return append(b, bit(checkOnly))
}

// EndHoldDown encodes a command that ends a node's hold-down but keeps its record. It is refused if h is not the
// node's latest hold-down.
func EndHoldDown(legion, node string, h HoldDown) []byte {
	b := newCommand(kindEndHoldDown)
	b = op.AppendBytes(b, legion)
	b = op.AppendBytes(b, node)
	b = op.AppendUvarint(b, h.Epoch)
	return op.AppendUvarint(b, h.Count)
}

// Prefer encodes a command that sets the preferred node: a node ID, AnyMember, or "" for none. It is refused unless the
// lease is held in the given epoch.
func Prefer(legion string, epoch uint64, node string) []byte {
	b := newCommand(kindPrefer)
	b = op.AppendBytes(b, legion)
	b = op.AppendUvarint(b, epoch)
	return op.AppendBytes(b, node)
}

// ClearStanding encodes a command that deletes the hold-down record of a node. If node is "", it deletes all records
// and the preferred node, ends all suspensions, and resolves all failures of unlord hooks.
func ClearStanding(legion, node string) []byte {
	b := newCommand(kindClearStanding)
	b = op.AppendBytes(b, legion)
	return op.AppendBytes(b, node)
}

// putStanding replaces the standing of a legion. A legion that was never granted has none.
func (sm *StateMachine) putStanding(legion string, standing Standing) op.Result {
	if standing.Preferred == "" {
		standing.PreferredEpoch = 0
	}
	if len(standing.HoldDowns) == 0 {
		standing.HoldDowns = nil
	}

	sm.mu.Lock()
	defer sm.mu.Unlock()
	if s, known := sm.legions[legion]; known {
		s.Standing = standing
		sm.legions[legion] = s
	}
	return op.Result{}
}

func (sm *StateMachine) startHoldDown(d *decoder) op.Result {
	legion := d.text()
	epoch := d.Uvarint()
	count := d.Uvarint()
	checkOnly := d.Byte()
	if !d.done() || legion == "" || count == 0 || count > MaxHoldDownCount || checkOnly > 1 {
		return op.Result{Code: op.Invalid}
	}

	s := sm.get(legion)
	if s.Phase == Vacant || epoch != s.Epoch {
		return op.Result{Code: op.Refused}
	}

	h := HoldDown{Count: count, Epoch: epoch, Active: true, CheckOnly: checkOnly == 1}
	s.Standing.HoldDowns = withMark(s.Standing.HoldDowns, s.Holder, h)
	return sm.putStanding(legion, s.Standing)
}

func (sm *StateMachine) endHoldDown(d *decoder) op.Result {
	legion := d.text()
	node := d.text()
	epoch := d.Uvarint()
	count := d.Uvarint()
	if !d.done() || legion == "" || node == "" || count == 0 || count > MaxHoldDownCount {
		return op.Result{Code: op.Invalid}
	}
	standing := sm.get(legion).Standing
	h := standing.HoldDowns[node]
	if !h.Active || h.Count != count || h.Epoch != epoch {
		return op.Result{Code: op.Refused}
	}

	h.Active = false
	standing.HoldDowns = withMark(standing.HoldDowns, node, h)
	return sm.putStanding(legion, standing)
}

func (sm *StateMachine) prefer(d *decoder) op.Result {
	legion := d.text()
	epoch := d.Uvarint()
	node := d.text()
	if !d.done() || legion == "" {
		return op.Result{Code: op.Invalid}
	}

	s := sm.get(legion)
	if s.Phase != Held || epoch != s.Epoch {
		return op.Result{Code: op.Refused}
	}

	s.Standing.Preferred = node
	s.Standing.PreferredEpoch = epoch
	return sm.putStanding(legion, s.Standing)
}

func (sm *StateMachine) clearStanding(d *decoder) op.Result {
	legion := d.text()
	node := d.text()
	if !d.done() || legion == "" {
		return op.Result{Code: op.Invalid}
	}
	if node == "" {
		sm.mu.Lock()
		if s, known := sm.legions[legion]; known {
			s.Suspended = nil
			sm.legions[legion] = s
		}
		sm.mu.Unlock()
		return sm.putStanding(legion, Standing{Unlord: withoutFailures(sm.get(legion).Standing.Unlord)})
	}

	standing := sm.get(legion).Standing
	standing.HoldDowns = withoutMark(standing.HoldDowns, node)
	return sm.putStanding(legion, standing)
}
