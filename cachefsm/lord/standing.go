package lord

import (
	"crypto/sha256"

	"github.com/cohortd/cohort/cachefsm/op"
)

// AnyMember is the preferred node of a step-down that leaves the choice of the successor to the lord.
const AnyMember = "*"

const (
	// standingKeyPrefix distinguishes the standing records from the legions. No legion name may start with it.
	standingKeyPrefix = "\x01"
	// MaxHoldDownCount is the highest HoldDown.Count.
	MaxHoldDownCount = 1 << 16
)

// Standing is the replicated input of a legion's elections: the hold-downs and the result of the last step-down. It
// affects which node is elected, but no lease command reads or changes it.
type Standing struct {
	HoldDowns      map[string]HoldDown // by node ID
	Preferred      string              // node ID that an operator chose as lord, AnyMember or ""; see State.Preferred
	PreferredEpoch uint64              // epoch in which Preferred was set
}

// HoldDown records that a node's daemons or checks failed while it was lord. The zero value means that there is no record.
type HoldDown struct {
	Count  uint64 // number of hold-downs so far, which determines the duration
	Epoch  uint64 // epoch of the latest failure
	Active bool   // the node has not yet reported the end of the hold-down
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
// epoch has ended.
func StartHoldDown(legion string, epoch, count uint64) []byte {
	return op.AppendUvarint(op.AppendUvarint(op.AppendBytes(newCommand(kindStartHoldDown), legion), epoch), count)
}

// EndHoldDown encodes a command that ends a node's hold-down but keeps its record. It is refused if h is not the
// node's latest hold-down.
func EndHoldDown(legion, node string, h HoldDown) []byte {
	b := op.AppendBytes(op.AppendBytes(newCommand(kindEndHoldDown), legion), node)
	return op.AppendUvarint(op.AppendUvarint(b, h.Epoch), h.Count)
}

// Prefer encodes a command that sets the preferred node: a node ID, AnyMember, or "" for none. It is refused unless the
// lease is held in the given epoch.
func Prefer(legion string, epoch uint64, node string) []byte {
	return op.AppendBytes(op.AppendUvarint(op.AppendBytes(newCommand(kindPrefer), legion), epoch), node)
}

// ClearStanding encodes a command that deletes the hold-down record of a node. If node is "", it deletes all records
// and the preferred node.
func ClearStanding(legion, node string) []byte {
	return op.AppendBytes(op.AppendBytes(newCommand(kindClearStanding), legion), node)
}

// standingKey returns the key of a legion's standing record. The record is stored as a vacant legion, so a version
// without hold-downs can load it and preserves it in its own snapshots. Holder and RenewIndex store the preferred node
// and its epoch. For each hold-down, Dead stores Epoch, and Suspended stores Count<<1 | Active.
func standingKey(legion string) string {
	if len(legion) >= maxName {
		sum := sha256.Sum256([]byte(legion))
		return standingKeyPrefix + standingKeyPrefix + string(sum[:])
	}
	return standingKeyPrefix + legion
}

func (t *StateMachine) standing(legion string) Standing {
	record := t.legions[standingKey(legion)]
	out := Standing{Preferred: record.Holder, PreferredEpoch: record.RenewIndex}
	if len(record.Suspended) > 0 {
		out.HoldDowns = make(map[string]HoldDown, len(record.Suspended))
	}
	for node, v := range record.Suspended {
		out.HoldDowns[node] = HoldDown{Count: v >> 1, Epoch: record.Dead[node], Active: v&1 != 0}
	}
	return out
}

// putStanding stores a standing record, or deletes it if it is empty. A new record never evicts a job.
func (t *StateMachine) putStanding(record State) op.Result {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, known := t.legions[record.Legion]
	switch {
	case record.Holder == "" && len(record.Suspended) == 0:
		delete(t.legions, record.Legion)
	case !known && len(t.legions)+len(t.jobs) >= maxLegions:
		return op.Result{Code: op.Full}
	default:
		t.legions[record.Legion] = record
	}
	return op.Result{}
}

func (t *StateMachine) startHoldDown(r *decoder) op.Result {
	legion, epoch, count := r.text(), r.Uvarint(), r.Uvarint()
	if !r.done() || legion == "" || count == 0 || count > MaxHoldDownCount {
		return op.Result{Code: op.Invalid}
	}
	s := t.get(legion)
	if s.Phase == Vacant || epoch != s.Epoch {
		return op.Result{Code: op.Refused}
	}
	record := t.get(standingKey(legion))
	record.Dead, record.Suspended = withMark(record.Dead, s.Holder, epoch), withMark(record.Suspended, s.Holder, count<<1|1)
	return t.putStanding(record)
}

func (t *StateMachine) endHoldDown(r *decoder) op.Result {
	legion, node, epoch, count := r.text(), r.text(), r.Uvarint(), r.Uvarint()
	if !r.done() || legion == "" || node == "" || count == 0 || count > MaxHoldDownCount {
		return op.Result{Code: op.Invalid}
	}
	record := t.get(standingKey(legion))
	if record.Dead[node] != epoch || record.Suspended[node] != count<<1|1 {
		return op.Result{Code: op.Refused}
	}
	record.Suspended = withMark(record.Suspended, node, count<<1)
	return t.putStanding(record)
}

func (t *StateMachine) prefer(r *decoder) op.Result {
	legion, epoch, node := r.text(), r.Uvarint(), r.text()
	if !r.done() || legion == "" {
		return op.Result{Code: op.Invalid}
	}
	if s := t.get(legion); s.Phase != Held || epoch != s.Epoch {
		return op.Result{Code: op.Refused}
	}
	record := t.get(standingKey(legion))
	record.Holder, record.RenewIndex = node, epoch
	return t.putStanding(record)
}

func (t *StateMachine) clearStanding(r *decoder) op.Result {
	legion, node := r.text(), r.text()
	if !r.done() || legion == "" {
		return op.Result{Code: op.Invalid}
	}
	if node == "" {
		return t.putStanding(State{Legion: standingKey(legion)})
	}
	record := t.get(standingKey(legion))
	record.Dead, record.Suspended = withoutMark(record.Dead, node), withoutMark(record.Suspended, node)
	return t.putStanding(record)
}
