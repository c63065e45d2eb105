package legion

import (
	"cmp"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

// simMember models a Legion: one node's membership in one legion, without goroutines, node hooks or encryption.
type simMember struct {
	s *simulator
	n *simNode
	c *simLegion

	valor            int64
	holder           *lease.Holder
	granter          *granter
	health           Health
	standing         standingKeeper
	standingSentAt   time.Duration
	members          []Member // includes this node, as in Legion.membersAndIntent
	latestSeq        []uint64 // highest announcement sequence number received from each node
	lastAnnouncement simAnnouncement
	announcedAt      clock.Reading
	sequence         uint64 // announcement sequence number; not reset by a restart
	renewSeq         uint64 // of the holder's latest renewal
	proposing        bool
	wake             *simTimer
	guardian         *simGuardian // the most recently started
	guardians        []*simGuardian
}

// simAnnouncement is the content of a simulated announcement.
type simAnnouncement struct {
	valor                 int64
	draining              bool
	lord                  bool
	vote                  string
	epoch                 uint64
	health                Health
	heldDown, wasHeldDown bool
	fallback              bool
}

const simPreempt = 2 * time.Second

func newSimMember(n *simNode, c *simLegion) *simMember {
	p := &simMember{s: n.s, n: n, c: c}
	p.valor = p.defaultValor()
	p.wake = newSimTimer(n.s, func() { n.onMain(p.reconcile) })
	return p
}

// defaultValor returns the member's valor in the absence of faults. The second legion ranks the nodes in reverse order.
func (sm *simMember) defaultValor() int64 {
	if sm.c == sm.s.legionStates[0] {
		return int64(sm.n.n+1) * 10
	}
	return int64(sm.s.nodes-sm.n.n) * 10
}

// reset initializes the member as Legion.Run does at startup.
func (sm *simMember) reset() {
	n, s := sm.n, sm.s
	sm.holder = lease.NewHolder(sm.c.name, n.id, n.incarnation, !s.broken.keepStaleEpoch)
	sm.holder.AlignRenewals = len(s.legionStates) > 1
	sm.granter = newGranter(grantPolicy{
		legion: sm.c.name, quorum: s.nodes/2 + 1, preemptDelay: simPreempt, maxPreemptDelay: 2 * simPreempt,
		announceInterval: time.Second, baseSuspension: 20 * time.Millisecond, timing: s.timing,
	})

	sm.standing = standingKeeper{failover: true, first: 2 * time.Second, limit: 8 * time.Second, unlordTime: s.slowUnlord}
	if s.block {
		sm.standing.unlordTime = lord.Unlimited
	}
	sm.members, sm.latestSeq = nil, make([]uint64, s.nodes)
	sm.proposing, sm.guardian = false, nil
	sm.lastAnnouncement, sm.announcedAt = simAnnouncement{}, clock.Reading{}
}

// wakeNow schedules an immediate reconcile.
func (sm *simMember) wakeNow() { sm.wake.set(sm.s.now) }

// reconcile mirrors Legion.reconcile.
func (sm *simMember) reconcile() {
	n := sm.n
	st := n.fsm.State(sm.c.name)
	now := n.readClock()
	members := sm.refreshMembers(now, st)
	sm.granter.leaderless = sm.s.log.leader == nil || !sm.s.connected(n, sm.s.log.leader)
	sm.granter.observe(now, st, members, n.id)
	sm.announceIfDue(now, st)
	quit := n.shuttingDown || n.draining && sm.s.now-n.drainingSince >= drainTimeout
	w := lease.Intent{Decline: n.shuttingDown || n.draining || n.handingOff, Quit: quit}
	w.Block, w.UnlordFailed = sm.s.block && !n.shuttingDown, sm.pollUnlord()
	sm.executeActions(sm.holder.Step(now, sm.s.broken.holderState(st), w))
	sm.s.broken.afterHolderStep(sm, now)
	sm.propose(now, st)
	sm.updateStanding(now, st)
	maxWait := reconcileInterval

	switch { // poll less often than production when idle, which cannot hide a safety violation
	case sm.s.noFaults:
	case sm.s.log.leader == n:
		maxWait *= 2
	default:
		maxWait *= 5
	}
	sm.wake.set(sm.s.now + sm.holder.NextWakeup(now, maxWait))
}

// pollUnlord mirrors Legion.pollUnlord. An operator occasionally clears the failure.
func (sm *simMember) pollUnlord() bool {
	w := sm.guardian
	if w == nil || !w.failing || w.epoch != sm.holder.Epoch() {
		return false
	}
	sm.standing.unlord = lord.UnlordResult{Epoch: w.epoch, Failure: "busy"}
	if sm.s.block && !sm.s.healed && sm.s.oneIn(100) {
		sm.n.propose(lord.ClearStanding(sm.c.name, ""), proposeTimeout, func(op.Result) {})
	}
	return true
}

// refreshMembers updates this node's own entry and the freshness of all members, and returns them.
func (sm *simMember) refreshMembers(now clock.Reading, st lord.State) []Member {
	n := sm.n
	self := Member{
		ID: n.id, Incarnation: n.incarnation, Valor: sm.valor, Draining: n.draining || n.shuttingDown, Lord: sm.holder.Phase() == lease.Lord,
		Vote: sm.granter.best, Epoch: st.Epoch, Alive: true, LastSeen: now, Health: sm.health,
	}

	if !self.Lord {
		self.Health.Daemons = DaemonsHealthy
	}
	sm.standing.observe(now, st, &self)
	sm.put(self)
	for i := range sm.members {
		sm.members[i].Fresh = now.MaxSince(sm.members[i].LastSeen) <= staleAfterIntervals*time.Second
	}
	return sm.members
}

// put inserts or updates a member, keeping the list sorted. It updates in place because the granter holds the same
// slice.
func (sm *simMember) put(m Member) {
	i, ok := slices.BinarySearchFunc(sm.members, m.ID, func(o Member, id string) int { return cmp.Compare(o.ID, id) })
	if !ok {
		sm.members = slices.Insert(sm.members, i, m)
		return
	}
	sm.members[i] = m
}

// announceIfDue sends an announcement if this node's state has changed or one second has passed.
func (sm *simMember) announceIfDue(now clock.Reading, st lord.State) {
	n, s := sm.n, sm.s
	self, _ := findMember(sm.members, n.id)
	current := simAnnouncement{sm.valor, self.Draining, self.Lord, sm.granter.best, st.Epoch, self.Health, self.HeldDown, self.WasHeldDown, self.Fallback}
	ago := now.MaxSince(sm.announcedAt)
	if ago < time.Second && (current == sm.lastAnnouncement || ago < minAnnounceGap) {
		return
	}

	sm.lastAnnouncement, sm.announcedAt = current, now
	sm.sequence++
	seq := sm.sequence
	m := Member{
		ID: n.id, Incarnation: n.incarnation, Valor: current.valor, Draining: current.draining, Lord: current.lord, Vote: current.vote, Epoch: current.epoch, Alive: true,
		Health: current.health, HeldDown: current.heldDown, WasHeldDown: current.wasHeldDown, Fallback: current.fallback,
	}

	for _, o := range s.all {
		if o == n || !s.reachable(n, o) {
			continue
		}
		to := o.legions[slices.Index(n.legions, sm)]

		s.after(s.between(time.Millisecond, 30*time.Millisecond), func() {
			o.onMain(func() {
				if seq > to.latestSeq[n.n] {
					to.latestSeq[n.n] = seq
					m.LastSeen = o.readClock()
					to.put(m)
				}
			})
		})
	}
}

// propose submits the granter's next command if this node is the raft leader.
func (sm *simMember) propose(now clock.Reading, st lord.State) {
	n, s := sm.n, sm.s
	if s.log.leader != n || !s.log.ready || sm.proposing {
		return
	}
	proposal, ok := sm.granter.decide(now, s.broken.granterState(st))
	if !ok {
		return
	}

	s.tracef("%s proposes %s %s: %s", n.id, proposal.kind, proposal.node, proposal.reason)
	if proposal.reason == "votes below quorum" && s.onLordshipLost != nil {
		s.onLordshipLost(proposal.reason)
	}
	sm.proposing = true
	life := n.generation

	end := func() {
		if n.generation == life {
			sm.proposing = false
		}
	}
	s.after(proposeRetry+s.between(0, proposeRetry), end)
	s.log.append(n, proposal.cmd, func(op.Result) { end() })
}

// updateStanding mirrors Legion.updateStanding.
func (sm *simMember) updateStanding(now clock.Reading, st lord.State) {
	self, _ := findMember(sm.members, sm.n.id)
	if cmd := sm.standing.decide(now, st, self, sm.granter); cmd != nil && sm.s.now-sm.standingSentAt >= proposeRetry {
		sm.standingSentAt = sm.s.now
		sm.n.propose(cmd, proposeTimeout, func(op.Result) {})
	}
}

// executeActions mirrors Legion.executeActions.
func (sm *simMember) executeActions(actions []lease.Action) {
	n, s := sm.n, sm.s
	s.dirty = s.dirty || len(actions) > 0
	for _, a := range actions {
		switch a.Kind {
		case lease.DoRenew:
			sm.renew(a)
		case lease.DoStart:
			s.tracef("%s is lord of %s, epoch %d", n.id, sm.c.name, a.Epoch)
			sm.guardian = newSimGuardian(sm, a.Epoch, a.LeaseStart)
			sm.guardians = append(sm.guardians, sm.guardian)
		case lease.DoExtend:
			w := sm.guardian
			w.sendToGuardian(func() { w.extendDeadline(a.LeaseStart) })
		case lease.DoStop:
			w := sm.guardian
			w.sendToGuardian(func() { w.beginStop(deadline.Stop, w.leaseTiming.StopGrace) })
		case lease.DoAbort:
			w := sm.guardian
			w.sendToGuardian(func() { w.beginStop(deadline.Abort, 0) })
		case lease.DoKill:
			if !s.broken.oneKiller {
				sm.guardian.killAtDeadline()
			}
		case lease.DoAbandon:
			sm.guardian.abandoned = true
			sm.guardian.killAll()
		case lease.DoRelease:
			sm.release(a)
		case lease.DoLoseLordship:
			s.tracef("%s is no longer lord of %s, epoch %d: %s", n.id, sm.c.name, a.Epoch, a.Detail)
			if s.onLordshipLost != nil {
				s.onLordshipLost(a.Detail)
			}
		case lease.DoAlarm:
			s.tracef("%s: %s", n.id, a.Detail)
		}
	}
}

func (sm *simMember) renew(a lease.Action) {
	n, s := sm.n, sm.s
	life, h := n.generation, sm.holder
	sm.renewSeq = a.Seq
	cmd := lord.Renew(n.id, a.Incarnation, lord.Renewal{Legion: sm.c.name, Epoch: a.Epoch, Seq: a.Seq})

	onReply := func(r op.Result) {
		s.broken.deliverReply(n, func() {
			if n.generation == life {
				seq := a.Seq
				if s.broken.replyConfirmsNewest {
					seq = sm.renewSeq
				}
				sm.executeActions(h.OnRenewalReply(n.readClock(), a.Epoch, seq, lord.RenewCodes(r)[0]))
				sm.wakeNow()
			}
		})
	}

	if a.Attempt%2 == 1 {
		n.proposeVia(s.all[(n.n+1+a.Attempt/2%(s.nodes-1))%s.nodes], cmd, onReply)
		return
	}
	n.propose(cmd, h.Timing().Lease-h.Timing().Soft, onReply)
}

func (sm *simMember) release(a lease.Action) {
	n := sm.n
	life := n.generation
	n.propose(lord.Release(sm.c.name, a.Epoch, a.Incarnation, a.Reason), releaseTimeout, func(r op.Result) {
		if n.generation == life && a.Incarnation == n.incarnation && (r.Code == op.OK || r.Code == op.Refused) {
			sm.holder.OnReleased(a.Epoch)
			sm.wakeNow()
		}
	})
}
