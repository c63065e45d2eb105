package legion

import (
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// This file bars a member that has the role beside the lord.
//
// Two members with the role are two primaries. Clients have written to the lord, so the other member has stale data, and
// must not follow the lord. That is known only while both are running, so the member records it on its disk (barfile.go).
// It then announces that it is ineligible, and declines offers.
//
// The bar ends when the member has lacked the role for a while, or when it becomes lord because an operator has chosen it.

// RoleConflictAfter is how long two members may both have the role, as they can during a switchover. It is also how long a
// barred member must lack the role, so that a restart of its database does not end the bar.
const RoleConflictAfter = 30 * time.Second

// barReason is the Health.Reason of a barred member. Earlier versions have no other explanation to show.
const barReason = "it is barred, because it had the role beside a lord with the role"

// RoleProbes describes the recent probes of this node's role checks.
type RoleProbes struct {
	PassedFor time.Duration // how long the verdict has been Passed, or 0
	Changing  bool          // the latest probes contradict the verdict, which lags by the rise or fall of a check
}

// Bar is the state of this node's bar in one legion. It is part of the Handoff.
type Bar struct {
	Barred    bool          `json:"barred"`
	BesideFor time.Duration `json:"beside_for_ns"` // how long the node has had the role beside a lord with the role
	LackedFor time.Duration `json:"lacked_for_ns"` // how long the barred node has lacked the role, without interruption
	WaivedFor time.Duration `json:"waived_for_ns"` // how much longer a step-down may elect the node in spite of its bar
}

// applies reports whether the bar keeps the node from being elected now.
func (b Bar) applies() bool { return b.Barred && b.WaivedFor == 0 }

// next returns the state after elapsed has passed. self is this node, and lord is the current lord or the zero Member.
// changing is RoleProbes.Changing.
func (b Bar) next(elapsed time.Duration, self, lord Member, changing bool) Bar {
	if self.Lord || !self.Health.HasRoleCheck {
		return Bar{}
	}

	b.WaivedFor = max(b.WaivedFor-elapsed, 0)
	if elapsed > maxObservationGap { // the roles during a pause of this process are unknown
		elapsed = 0
	}

	switch {
	case b.Barred && self.Health.Role == Failed && !changing:
		b.LackedFor += elapsed
	case b.Barred:
		b.LackedFor = 0
	case self.Health.Role == Failed, lord.Health.Role == Failed:
		b.BesideFor = 0
	case rivals(self, lord) && !changing: // otherwise the count pauses, so that a lost announcement does not restart it
		b.BesideFor += elapsed
		b.Barred = b.BesideFor >= RoleConflictAfter
	}

	if b.LackedFor >= RoleConflictAfter {
		return Bar{}
	}
	return b
}

// rivals reports whether m could become lord, and has the role as well as lord.
func rivals(m, lord Member) bool {
	return !m.Lord && !m.Arbiter() && m.Health.hasRole() && lord.Health.hasRole()
}

// hasRole reports whether the member has a role check, and passes it.
func (h Health) hasRole() bool { return h.HasRoleCheck && h.Role == Passed }

// liveLord returns the holder of the lease if it is live and announces that it is lord, and otherwise the zero Member.
func liveLord(members []Member, holder string) Member {
	if m, _ := findMember(members, holder); m.live() && m.Lord {
		return m
	}
	return Member{}
}

// AwaitsBar reports whether this node will be barred if it and the lord both keep the role. The conflict must not be
// reported before that, because an operator who sees it relies on the bar.
func (v *View) AwaitsBar() bool {
	self, _ := v.Member(v.Self)
	return !self.Barred && rivals(self, liveLord(v.Members, v.Lord))
}

func (l *Legion) roleProbes() RoleProbes {
	if l.deps.RoleProbes == nil {
		return RoleProbes{}
	}
	return l.deps.RoleProbes()
}

// updateBar advances the bar, and adds it to the state that this node announces. others are the other members.
func (l *Legion) updateBar(now clock.Reading, s lord.State, self *Member, others []Member, probes RoleProbes) {
	r := &l.run
	before := r.bar
	current := liveLord(others, s.Holder)
	r.bar = before.next(now.MinSince(r.barUpdatedAt), *self, current, probes.Changing)
	r.barUpdatedAt = now

	switch {
	case r.bar.Barred && !before.Barred:
		l.log.Warn("this node is barred, because it has the role beside the lord", "lord", current.Name)
	case before.Barred && !r.bar.Barred:
		l.log.Info("this node is no longer barred")
	}

	self.Barred = r.bar.applies()
	if self.Barred && self.Health.Reason == "" {
		self.Health.Reason = barReason
	}
}

// resumeBar continues the bar of the previous binary. from is nil if that had no bars. It then reported a conflict by the
// age of the role, so that age counts.
func (l *Legion) resumeBar(from *Bar) {
	if from != nil {
		l.run.bar = *from
		return
	}
	l.run.bar.BesideFor = l.roleProbes().PassedFor
}

// waiveBar lets this node be elected for the duration d although it is barred. If d is 0, it ends an earlier waiver. The bar
// itself ends only when the node is lord, so a step-down that fails changes nothing.
func (l *Legion) waiveBar(d time.Duration) {
	l.post(func(clock.Reading) {
		if l.run.bar.Barred {
			l.run.bar.WaivedFor = d
		}
	})
}
