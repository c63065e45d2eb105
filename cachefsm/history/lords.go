package history

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
)

// lordship is the record of one epoch in which a node was lord. The zero value stands for no earlier lord.
type lordship struct {
	holder, name string // node ID, and its name once published
	epoch        uint64

	// The last time at which the lord is known to have held the lease: its last renewal, or its planned release. It is
	// kept on the log's clock and in Unix milliseconds. The second is 0 if the clock had not been set yet.
	activeAt   time.Duration
	activeWall int64

	explained Cause // the cause in its handover or release
	cause     Cause // why it ended; empty while it lasts
	reported  bool  // a NoLord event was added
}

// election is a lord change that has not been published yet.
type election struct {
	legion, holder string
	epoch          uint64
	at             time.Duration
	previous       lordship
}

// observeLease follows one change of a lease. An offer that is missed or declined makes no lord, and is ignored.
func (s *state) observeLease(before, after lord.State, explained Cause, at time.Duration) {
	if before.Maintenance != after.Maintenance {
		s.recordMaintenance(before.Maintenance, after.Maintenance, Event{
			Time:   time.UnixMilli(s.wall(at)),
			Legion: after.Legion,
			Node:   string(explained),
		})
		if before.Phase == after.Phase {
			return
		}
		explained = Stopped
	}

	if before.Phase == lord.Offered && after.Phase == lord.Held {
		s.elect(after, at)
		return
	}

	l, ok := s.lordships[after.Legion]
	if !ok || l.epoch != after.Epoch || l.cause != "" {
		return
	}

	l.explained = cmp.Or(explained, l.explained) // the lord releases last, and knows more than the granter
	if after.Phase == lord.Vacant {
		if after.Reason == lord.Failed {
			l.explained = explained
		}
		l.cause = endCause(before, after.Reason, l.explained)
	}

	if after.RenewSeq > before.RenewSeq || (after.Phase == lord.Vacant && after.Reason == lord.Planned) {
		l.activeAt = at
		l.activeWall = s.wall(at)
	}
	s.lordships[after.Legion] = l
}

// recordMaintenance adds a copy of e, with its kind set, for each difference between before and after.
func (s *state) recordMaintenance(before, after lord.Maintenance, e Event) {
	if before.Stopped != after.Stopped {
		e.Kind = map[bool]Kind{true: LegionStopped, false: LegionStarted}[after.Stopped]
		s.add(e)
	}
	if before.Paused != after.Paused {
		e.Kind = map[bool]Kind{true: LegionPaused, false: LegionResumed}[after.Paused]
		s.add(e)
	}
}

// endCause returns why a lordship ended. before is the last state of its lease.
func endCause(before lord.State, reason lord.Reason, explained Cause) Cause {
	switch {
	case before.Phase == lord.Revoked && before.EraIndex != 0 && before.RenewIndex == before.EraIndex:
		return Recovery
	case reason == lord.Planned:
		return cmp.Or(explained, Unknown)
	case reason == lord.Dead && explained == Restart, reason == lord.Lost && explained == GuardianExit:
		return explained
	case reason == lord.Dead:
		return Crash
	case reason == lord.Failed:
		return HookFailed
	case reason == lord.Expired, reason == lord.Lost:
		return LeaseExpired
	}
	return cmp.Or(explained, Unknown)
}

func (s *state) elect(lease lord.State, at time.Duration) {
	if len(s.pending) == maxPending { // no leader has published for a long time; use the names that are known
		s.publish(s.pending[0].legion, s.pending[0].epoch, "", "")
	}
	s.pending = append(s.pending, election{
		legion:   lease.Legion,
		holder:   lease.Holder,
		epoch:    lease.Epoch,
		at:       at,
		previous: s.lordships[lease.Legion],
	})
	s.putLordship(lease.Legion, lordship{holder: lease.Holder, epoch: lease.Epoch, activeAt: at, activeWall: s.wall(at)})
}

// putLordship stores l. If there are too many legions, it drops the one that was active longest ago.
func (s *state) putLordship(legion string, l lordship) {
	if _, known := s.lordships[legion]; !known && len(s.lordships) >= maxLegions {
		delete(s.lordships, slices.MinFunc(slices.Sorted(maps.Keys(s.lordships)), func(a, b string) int {
			return cmp.Compare(s.lordships[a].activeAt, s.lordships[b].activeAt)
		}))
	}
	s.lordships[legion] = l
}

// Change is a lord change, or a lasting vacancy, that has no event yet.
type Change struct {
	Legion       string
	Epoch        uint64 // of the new lord; for a vacancy, of the old one
	OldID, NewID string // NewID is empty for a vacancy
}

// Changes returns the changes to publish, in order. For a vacancy, the caller should allow a successor some time.
func (sm *StateMachine) Changes() (all []Change) {
	sm.mu.RLock()
	defer sm.mu.RUnlock()
	for _, e := range sm.pending {
		all = append(all, Change{Legion: e.legion, Epoch: e.epoch, OldID: e.previous.holder, NewID: e.holder})
	}
	for _, legion := range slices.Sorted(maps.Keys(sm.lordships)) {
		if l := sm.lordships[legion]; l.cause != "" && !l.reported {
			all = append(all, Change{Legion: legion, Epoch: l.epoch, OldID: l.holder})
		}
	}
	return all
}

func (s *state) publish(legion string, epoch uint64, oldName, newName string) op.Code {
	current := s.lordships[legion]
	i := slices.IndexFunc(s.pending, func(p election) bool { return p.legion == legion && p.epoch == epoch })
	if i < 0 {
		if current.epoch != epoch || current.cause == "" || current.reported {
			return op.Refused
		}
		e := s.endOf(current, oldName)
		e.Kind = NoLord
		e.Legion = legion
		e.Time = s.lastActive(current)
		s.add(e)
		current.reported = true
		s.lordships[legion] = current
		return op.OK
	}

	p := s.pending[i]
	s.pending = slices.Delete(s.pending, i, i+1)
	e := s.endOf(p.previous, oldName)
	e.Kind = LordChanged
	e.Legion = legion
	e.Epoch = epoch
	e.Time = time.UnixMilli(s.wall(p.at))
	e.Node = cmp.Or(newName, s.members[p.holder].Name, p.holder)
	if p.previous.epoch != 0 { // only the wall clock includes the time without a leader
		e.Gap = max(p.at-p.previous.activeAt, e.Time.Sub(s.lastActive(p.previous)), time.Millisecond).Round(time.Millisecond)
	}

	s.add(e)
	if current.epoch == epoch {
		current.name = clip(e.Node, maxName)
		s.lordships[legion] = current
	}
	return op.OK
}

// lastActive returns the wall-clock time at which the lord of l last held the lease.
func (s *state) lastActive(l lordship) time.Time {
	return time.UnixMilli(min(max(cmp.Or(l.activeWall, s.wall(l.activeAt)), 0), maxMillis))
}

// endOf returns an event with the fields that describe the end of l.
func (s *state) endOf(l lordship, name string) Event {
	e := Event{OldLord: cmp.Or(l.name, name, s.members[l.holder].Name, l.holder), OldEpoch: l.epoch, Cause: cmp.Or(l.cause, FirstElection)}
	if l.cause == HookFailed { // the release names the hook
		e.Detail = string(l.explained)
	} else if l.explained != "" && l.explained != l.cause && l.explained != Restart && l.explained != GuardianExit {
		e.Detail = "during a handover for " + string(l.explained)
	}
	return e
}
