package legion

import (
	"cmp"
	"context"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/sys/clock"
)

const (
	firstHoldDown = 30 * time.Second
	maxHoldDown   = 15 * time.Minute
	// maxFallbackHoldDowns is the number of hold-downs during which a member can be a Member.Fallback. Without a limit, a
	// check that fails only on the lord would move the lease endlessly.
	maxFallbackHoldDowns = 3
	// forgetAfter is how long a member must work without a failure before its hold-downs or losses are forgotten.
	forgetAfter = 10 * time.Minute
)

// doubled returns the duration of the count-th penalty: first, then twice as long each time, up to limit.
func doubled(first, limit time.Duration, count uint64) time.Duration {
	d := first
	for ; count > 1 && d > 0 && d < limit; count-- {
		d = min(2*d, limit)
	}
	return d
}

// standingKeeper maintains this node's part of the replicated lord.Standing. Each node times its own hold-down and
// announces the result, so all members rank it alike whatever their clocks and replicas show. The keeper does no I/O
// and reads no clock.
type standingKeeper struct {
	failover     bool          // failed daemons cause a hold-down; a failing legion-check always does
	first, limit time.Duration // duration of the first hold-down, and the maximum

	unlordTime time.Duration     // what this node reserves in each of its epochs
	unlord     lord.UnlordResult // the latest failure of this node's unlord hooks, or its resolution

	// reconfigured is the epoch that a reload ended by changing its daemons or hooks. The node is preferred until the
	// next epoch, so that a change runs on the first node that receives it.
	reconfigured uint64

	timed        lord.HoldDown // the latest active hold-down of this node, without CheckOnly
	since        clock.Reading // when the hold-down began, or when the node was last seen failing as lord
	reason       string        // why it last failed as lord; the failure may be over before its hold-down is committed
	healthy      bool          // the node has been a healthy lord since healthySince
	healthySince clock.Reading
	passing      bool // the hold-down has been over, and the checks have passed, since passingSince
	passingSince clock.Reading
	fallback     string // preferred node if a step-down fails: this node if an earlier one chose it, otherwise ""
}

// failsAsLord reports whether self is a lord that must be held down. A legion-check counts because it may fail only
// under a lord's load, and would then move the lease endlessly.
func (k *standingKeeper) failsAsLord(self Member) bool {
	return self.Lord && (self.Health.CheckFailing || k.daemonsFail(self))
}

// daemonsFail reports whether the daemons of self are a reason for a hold-down.
func (k *standingKeeper) daemonsFail(self Member) bool {
	return k.failover && self.Health.Daemons == DaemonsFailed
}

// observe sets the standing of self, this node's member, from the replicated state and self.Health.
func (k *standingKeeper) observe(now clock.Reading, s lord.State, self *Member) {
	h := s.Standing.HoldDowns[self.ID]
	timed := lord.HoldDown{Count: h.Count, Epoch: h.Epoch, Active: h.Active}
	if (h.Active && timed != k.timed) || k.failsAsLord(*self) {
		k.timed = timed
		k.since = now
	}
	if k.failsAsLord(*self) {
		k.reason = self.Health.Reason
	}

	if healthy := self.Lord && self.Health.Daemons == DaemonsHealthy && !self.Health.CheckFailing; healthy != k.healthy {
		k.healthy = healthy
		k.healthySince = now
	}
	if passing := !h.Active && !self.Health.CheckFailing; passing != k.passing {
		k.passing = passing
		k.passingSince = now
	}

	// A held-down lord hands over if its daemons fail, which legion-failover = no forbids.
	exempt := !k.failover && self.Lord && !self.Health.CheckFailing
	self.HeldDown = !exempt && h.Active && now.MinSince(k.since) < doubled(k.first, k.limit, h.Count)
	self.WasHeldDown = h.Count > 0
	self.CheckOnly = h.CheckOnly
	recovered := h.CheckOnly && !self.Health.CheckFailing
	self.Fallback = self.HeldDown && recovered && h.Count <= maxFallbackHoldDowns && !self.SteppedDown

	restarting := s.Preferred() == "" && s.Epoch > 0 && s.Epoch == k.reconfigured
	self.Preferred = s.Preferred() == self.ID || restarting
	switch {
	case s.Preferred() == "" || s.Holder != self.ID:
		k.fallback = ""
	case self.Preferred:
		k.fallback = self.ID
	}
}

// decide returns the command, if any, that brings the replicated standing up to date. g must have observed s.
func (k *standingKeeper) decide(now clock.Reading, s lord.State, self Member, g *granter) []byte {
	h := s.Standing.HoldDowns[self.ID]
	isLord := self.Lord && s.Holder == self.ID && s.Phase == lord.Held
	switch {
	case s.HeldBy(self.ID, self.Incarnation, s.Epoch) && s.UnlordTime < k.unlordTime:
		return lord.ReserveUnlordTime(s.Legion, s.Epoch, k.unlordTime)
	case k.unlord.Epoch <= s.Epoch && k.unlord.Supersedes(s.Standing.Unlord[self.ID]):
		return lord.ReportUnlord(s.Legion, self.ID, k.unlord)
	case isLord && !s.Maintenance.Paused && k.failsAsLord(self) && (!h.Active || h.Epoch != s.Epoch):
		checkOnly := !k.daemonsFail(self) && (h.Count == 0 || h.CheckOnly)
		return lord.StartHoldDown(s.Legion, s.Epoch, min(h.Count+1, lord.MaxHoldDownCount), checkOnly)
	case isLord && !s.Maintenance.Paused && k.daemonsFail(self) && h.CheckOnly: // the daemons failed after the check
		return lord.StartHoldDown(s.Legion, s.Epoch, h.Count, false)
	case h.Active && (!self.HeldDown || k.healthy):
		return lord.EndHoldDown(s.Legion, self.ID, h)
	case h.Count > 0 && k.healthy && now.MinSince(k.healthySince) >= forgetAfter,
		h.CheckOnly && k.passing && now.MinSince(k.passingSince) >= forgetAfter:
		return lord.ClearStanding(s.Legion, self.ID)
	case !isLord || s.Standing.Preferred == "" || s.Standing.Preferred == self.ID:
		return nil
	case s.Preferred() == lord.AnyMember:
		return lord.Prefer(s.Legion, s.Epoch, cmp.Or(g.healthySuccessor(self.ID), k.fallback))
	}

	// Withdraw a choice that has lapsed or cannot be met. It would otherwise take effect at some later time.
	if m, ok := findMember(g.members, s.Preferred()); !ok || !g.excluded.eligible(m) || m.ranksLast() {
		return lord.Prefer(s.Legion, s.Epoch, k.fallback)
	}
	return nil
}

// updateStanding submits the standing keeper's next command. At most one is in flight.
func (l *Legion) updateStanding(now clock.Reading, s lord.State, members []Member) {
	r := &l.run
	if r.updatingStanding || now.MaxSince(r.standingUpdatedAt) < proposeRetry {
		return
	}

	self, _ := findMember(members, l.deps.ID)
	cmd := r.standing.decide(now, s, self, r.granter)
	if cmd == nil {
		return
	}

	r.updatingStanding = true
	r.wg.Go(func() {
		ctx, cancel := context.WithTimeout(r.workCtx, proposeTimeout)
		defer cancel()
		if res, err := l.deps.Control.Do(ctx, cmd, ""); err != nil || res.Code != op.OK {
			l.log.Debug("standing not updated", "code", res.Code, "err", err)
		}
		l.post(func(now clock.Reading) {
			r.updatingStanding = false
			r.standingUpdatedAt = now
		})
	})
}

// logStanding logs the start and the end of this node's hold-down.
func (l *Legion) logStanding(old, v *View) {
	before, _ := old.Member(l.deps.ID)
	switch self, _ := v.Member(l.deps.ID); {
	case self.HeldDown && !before.HeldDown:
		k := &l.run.standing
		reason := cmp.Or(k.reason, self.Health.Reason, "it failed as lord earlier") // k.reason does not survive a restart
		l.log.Warn("this node is held down",
			"duration", doubled(k.first, k.limit, k.timed.Count), "count", k.timed.Count, "reason", reason)
	case before.HeldDown && !self.HeldDown:
		l.log.Info("this node is no longer held down")
	}
}
