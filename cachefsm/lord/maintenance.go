package lord

import "github.com/cohortd/cohort/cachefsm/op"

// Maintenance is the state that an operator has given a legion. It lasts until an operator changes it.
type Maintenance struct {
	Stopped bool   `json:"stopped"` // every Grant is refused (R42)
	Paused  bool   `json:"paused"`  // health checks and preemption do not move the lease
	Seq     uint64 `json:"seq"`     // number of SetMaintenance commands applied so far
}

// Latest returns the more recent of m and other.
func (m Maintenance) Latest(other Maintenance) Maintenance {
	if other.Seq > m.Seq {
		return other
	}
	return m
}

// SetMaintenance encodes a command that replaces a legion's Maintenance with m. It is refused unless m.Seq follows the
// current one, so a delayed command cannot undo a later one. If m.Stopped is set, the command also withdraws an offer or
// starts a handover (R42). node is the name of the node that received the request; it is passed to the observer.
func SetMaintenance(legion string, m Maintenance, node string) []byte {
	b := newCommand(kindSetMaintenance)
	b = op.AppendBytes(b, legion)
	b = appendMaintenance(b, m)
	return WithCause(b, node)
}

func (sm *StateMachine) setMaintenance(index uint64, d *decoder) op.Result {
	legion := d.text()
	m := d.maintenance()
	node := d.cause()
	if !d.done() || legion == "" {
		return op.Result{Code: op.Invalid}
	}

	s := sm.get(legion)
	if m.Seq != s.Maintenance.Seq+1 {
		return op.Result{Code: op.Refused}
	}
	if _, ok := sm.legions[legion]; !ok && len(sm.legions) >= maxLegions {
		return op.Result{Code: op.Full}
	}

	s.Maintenance = m
	switch {
	case m.Stopped && s.Phase == Offered: // no node is lord before its first renewal
		s.Phase = Vacant
		s.VacancyIndex = index
		s.Reason = Planned
	case m.Stopped && s.Phase == Held:
		s.Phase = Releasing
	}

	sm.put(s, node)
	return op.Result{}
}

// Bits of an encoded Maintenance.
const (
	flagStopped = 1
	flagPaused  = 2
)

func appendMaintenance(b []byte, m Maintenance) []byte {
	var flags byte
	if m.Stopped {
		flags |= flagStopped
	}
	if m.Paused {
		flags |= flagPaused
	}
	b = append(b, flags)
	return op.AppendUvarint(b, m.Seq)
}

func (d *decoder) maintenance() Maintenance {
	flags := d.Byte()
	d.invalid = d.invalid || flags > flagStopped|flagPaused
	return Maintenance{Stopped: flags&flagStopped != 0, Paused: flags&flagPaused != 0, Seq: d.Uvarint()}
}
