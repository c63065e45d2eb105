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
func (p *simMember) defaultValor() int64 {
	if p.c == p.s.legionStates[0] {
		return int64(p.n.n+1) * 10
	}
	return int64(p.s.nodes-p.n.n) * 10
}

// reset initializes the member as Legion.Run does at startup.
func (p *simMember) reset() {
	n, s := p.n, p.s
	p.holder = lease.NewHolder(p.c.name, n.id, n.incarnation, !s.broken.keepStaleEpoch)
	p.holder.AlignRenewals = len(s.legionStates) > 1
	p.granter = newGranter(grantPolicy{
		legion: p.c.name, quorum: s.nodes/2 + 1, preemptDelay: simPreempt, maxPreemptDelay: 2 * simPreempt,
		announceInterval: time.Second, baseSuspension: 20 * time.Millisecond, timing: s.timing,
	})

	p.standing = standingKeeper{failover: true, first: 2 * time.Second, limit: 8 * time.Second, unlordTime: s.slowUnlord}
	if s.block {
		p.standing.unlordTime = lord.Unlimited
	}
	p.members, p.latestSeq = nil, make([]uint64, s.nodes)
	p.proposing, p.guardian = false, nil
	p.lastAnnouncement, p.announcedAt = simAnnouncement{}, clock.Reading{}
}

// wakeNow schedules an immediate reconcile.
func (p *simMember) wakeNow() { p.wake.set(p.s.now) }

// reconcile mirrors Legion.reconcile.
func (p *simMember) reconcile() {
	n := p.n
	st := n.fsm.State(p.c.name)
	now := n.readClock()
	members := p.refreshMembers(now, st)
	p.granter.leaderless = p.s.log.leader == nil || !p.s.connected(n, p.s.log.leader)
	p.granter.observe(now, st, members, n.id)
	p.announceIfDue(now, st)
	quit := n.shuttingDown || n.draining && p.s.now-n.drainingSince >= drainTimeout
	w := lease.Intent{Decline: n.shuttingDown || n.draining || n.handingOff, Quit: quit}
	w.Block, w.UnlordFailed = p.s.block && !n.shuttingDown, p.pollUnlord()
	p.executeActions(p.holder.Step(now, p.s.broken.holderState(st), w))
	p.s.broken.afterHolderStep(p, now)
	p.propose(now, st)
	p.updateStanding(now, st)
	maxWait := reconcileInterval

	switch { // poll less often than production when idle, which cannot hide a safety violation
	case p.s.noFaults:
	case p.s.log.leader == n:
		maxWait *= 2
	default:
		maxWait *= 5
	}
	p.wake.set(p.s.now + p.holder.NextWakeup(now, maxWait))
}

// pollUnlord mirrors Legion.pollUnlord. An operator occasionally clears the failure.
func (p *simMember) pollUnlord() bool {
	w := p.guardian
	if w == nil || !w.failing || w.epoch != p.holder.Epoch() {
		return false
	}
	p.standing.unlord = lord.UnlordResult{Epoch: w.epoch, Failure: "busy"}
	if p.s.block && !p.s.healed && p.s.oneIn(100) {
		p.n.propose(lord.ClearStanding(p.c.name, ""), proposeTimeout, func(op.Result) {})
	}
	return true
}

// refreshMembers updates this node's own entry and the freshness of all members, and returns them.
func (p *simMember) refreshMembers(now clock.Reading, st lord.State) []Member {
	n := p.n
	self := Member{
		ID: n.id, Incarnation: n.incarnation, Valor: p.valor, Draining: n.draining || n.shuttingDown, Lord: p.holder.Phase() == lease.Lord,
		Vote: p.granter.best, Epoch: st.Epoch, Alive: true, LastSeen: now, Health: p.health,
	}

	if !self.Lord {
		self.Health.Daemons = DaemonsHealthy
	}
	p.standing.observe(now, st, &self)
	p.put(self)
	for i := range p.members {
		p.members[i].Fresh = now.MaxSince(p.members[i].LastSeen) <= staleAfterIntervals*time.Second
	}
	return p.members
}

// put inserts or updates a member, keeping the list sorted. It updates in place because the granter holds the same
// slice.
func (p *simMember) put(m Member) {
	i, ok := slices.BinarySearchFunc(p.members, m.ID, func(o Member, id string) int { return cmp.Compare(o.ID, id) })
	if !ok {
		p.members = slices.Insert(p.members, i, m)
		return
	}
	p.members[i] = m
}

// announceIfDue sends an announcement if this node's state has changed or one second has passed.
func (p *simMember) announceIfDue(now clock.Reading, st lord.State) {
	n, s := p.n, p.s
	self, _ := findMember(p.members, n.id)
	current := simAnnouncement{p.valor, self.Draining, self.Lord, p.granter.best, st.Epoch, self.Health, self.HeldDown, self.WasHeldDown, self.Fallback}
	ago := now.MaxSince(p.announcedAt)
	if ago < time.Second && (current == p.lastAnnouncement || ago < minAnnounceGap) {
		return
	}

	p.lastAnnouncement, p.announcedAt = current, now
	p.sequence++
	seq := p.sequence
	m := Member{
		ID: n.id, Incarnation: n.incarnation, Valor: current.valor, Draining: current.draining, Lord: current.lord, Vote: current.vote, Epoch: current.epoch, Alive: true,
		Health: current.health, HeldDown: current.heldDown, WasHeldDown: current.wasHeldDown, Fallback: current.fallback,
	}

	for _, o := range s.all {
		if o == n || !s.reachable(n, o) {
			continue
		}
		to := o.legions[slices.Index(n.legions, p)]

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
func (p *simMember) propose(now clock.Reading, st lord.State) {
	n, s := p.n, p.s
	if s.log.leader != n || !s.log.ready || p.proposing {
		return
	}
	proposal, ok := p.granter.decide(now, s.broken.granterState(st))
	if !ok {
		return
	}

	s.tracef("%s proposes %s %s: %s", n.id, proposal.kind, proposal.node, proposal.reason)
	if proposal.reason == "votes below quorum" && s.onLordshipLost != nil {
		s.onLordshipLost(proposal.reason)
	}
	p.proposing = true
	life := n.generation

	end := func() {
		if n.generation == life {
			p.proposing = false
		}
	}
	s.after(proposeRetry+s.between(0, proposeRetry), end)
	s.log.append(n, proposal.cmd, func(op.Result) { end() })
}

// updateStanding mirrors Legion.updateStanding.
func (p *simMember) updateStanding(now clock.Reading, st lord.State) {
	self, _ := findMember(p.members, p.n.id)
	if cmd := p.standing.decide(now, st, self, p.granter); cmd != nil && p.s.now-p.standingSentAt >= proposeRetry {
		p.standingSentAt = p.s.now
		p.n.propose(cmd, proposeTimeout, func(op.Result) {})
	}
}

// executeActions mirrors Legion.executeActions.
func (p *simMember) executeActions(actions []lease.Action) {
	n, s := p.n, p.s
	s.dirty = s.dirty || len(actions) > 0
	for _, a := range actions {
		switch a.Kind {
		case lease.DoRenew:
			p.renew(a)
		case lease.DoStart:
			s.tracef("%s is lord of %s, epoch %d", n.id, p.c.name, a.Epoch)
			p.guardian = newSimGuardian(p, a.Epoch, a.LeaseStart)
			p.guardians = append(p.guardians, p.guardian)
		case lease.DoExtend:
			w := p.guardian
			w.sendToGuardian(func() { w.extendDeadline(a.LeaseStart) })
		case lease.DoStop:
			w := p.guardian
			w.sendToGuardian(func() { w.beginStop(deadline.Stop, w.leaseTiming.StopGrace) })
		case lease.DoAbort:
			w := p.guardian
			w.sendToGuardian(func() { w.beginStop(deadline.Abort, 0) })
		case lease.DoKill:
			if !s.broken.oneKiller {
				p.guardian.killAtDeadline()
			}
		case lease.DoAbandon:
			p.guardian.abandoned = true
			p.guardian.killAll()
		case lease.DoRelease:
			p.release(a)
		case lease.DoLoseLordship:
			s.tracef("%s is no longer lord of %s, epoch %d: %s", n.id, p.c.name, a.Epoch, a.Detail)
			if s.onLordshipLost != nil {
				s.onLordshipLost(a.Detail)
			}
		case lease.DoAlarm:
			s.tracef("%s: %s", n.id, a.Detail)
		}
	}
}

func (p *simMember) renew(a lease.Action) {
	n, s := p.n, p.s
	life, h := n.generation, p.holder
	p.renewSeq = a.Seq
	cmd := lord.Renew(n.id, a.Incarnation, lord.Renewal{Legion: p.c.name, Epoch: a.Epoch, Seq: a.Seq})

	onReply := func(r op.Result) {
		s.broken.deliverReply(n, func() {
			if n.generation == life {
				seq := a.Seq
				if s.broken.replyConfirmsNewest {
					seq = p.renewSeq
				}
				p.executeActions(h.OnRenewalReply(n.readClock(), a.Epoch, seq, lord.RenewCodes(r)[0]))
				p.wakeNow()
			}
		})
	}

	if a.Attempt%2 == 1 {
		n.proposeVia(s.all[(n.n+1+a.Attempt/2%(s.nodes-1))%s.nodes], cmd, onReply)
		return
	}
	n.propose(cmd, h.Timing().Lease-h.Timing().Soft, onReply)
}

func (p *simMember) release(a lease.Action) {
	n := p.n
	life := n.generation
	n.propose(lord.Release(p.c.name, a.Epoch, a.Incarnation, a.Reason), releaseTimeout, func(r op.Result) {
		if n.generation == life && a.Incarnation == n.incarnation && (r.Code == op.OK || r.Code == op.Refused) {
			p.holder.OnReleased(a.Epoch)
			p.wakeNow()
		}
	})
}
