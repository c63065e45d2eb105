package legion

import (
	"context"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/clock"
)

const releaseTimeout = time.Second // for one try to have a Release agreed

// executeActions does what the holder wants done. What IsLord computes from changes first.
func (l *Legion) executeActions(actions []holderAction) {
	h := l.run.holder
	if now := h.lease(); now == nil || l.lease.Load() == nil || *now != *l.lease.Load() {
		l.lease.Store(now)
	}
	for _, a := range actions {
		switch a.kind {
		case doRenew:
			l.sendRenewal(a, h.timing)
		case doStart:
			l.startWorkload(a, h.timing)
		case doExtend:
			l.withWorkload(func(w Ward) { w.Extend(a.leaseStart) })
			l.logRenewalGap()
		case doStop:
			l.withWorkload(func(w Ward) { w.Stop(h.timing.StopGrace) })
		case doAbort:
			l.withWorkload(Ward.Abort)
		case doKill:
			l.log.Warn("killing what the lord ran", "epoch", a.epoch)
			l.withWorkload(Ward.Kill)
		case doRelease:
			l.sendRelease(a)
		case doBecomeLord:
			l.becomeLord(a.epoch)
		case doLoseLordship:
			l.loseLordship(a.epoch, a.detail)
		case doAlarm:
			l.stats.alarms.Add(1)
			l.log.Error("lordship did not end cleanly", "epoch", a.epoch, "why", a.detail)
		}
	}
}

// logRenewalGap tells once how long the lease went without a renewal while one program took over from another.
func (l *Legion) logRenewalGap() {
	if r := &l.run; r.renewalGapStart != nil {
		l.log.Info("lease renewed by the new program", "epoch", r.holder.epoch, "since_last", l.deps.Clock.Now().Longest(*r.renewalGapStart))
		r.renewalGapStart = nil
	}
}

func (l *Legion) withWorkload(do func(Ward)) {
	if l.run.workload != nil {
		do(l.run.workload)
	}
}

func (l *Legion) becomeLord(epoch uint64) {
	l.startLordContext(epoch)
	l.stats.gained.Add(1)
	l.log.Info("this node is lord", "epoch", epoch)
}

func (l *Legion) startLordContext(epoch uint64) {
	ctx, cancel := context.WithCancel(l.run.workCtx)
	l.lordCtx.Store(&lordContext{ctx: ctx, cancel: cancel, epoch: epoch, since: time.Now()})
}

func (l *Legion) loseLordship(epoch uint64, reason string) {
	if r := l.lordCtx.Load(); r != nil {
		r.cancel()
	}
	l.stats.lost.Add(1)
	l.log.Info("this node is lord no more", "epoch", epoch, "why", reason)
}

// sendRenewal counts from the moment the holder decided to send it, which is before it is sent.
func (l *Legion) sendRenewal(a holderAction, n lord.Numbers) {
	r := &l.run
	cmd := lord.Renew(l.deps.ID, a.incarnation, lord.Renewal{Legion: l.cfg.Name, Epoch: a.epoch, Seq: a.seq})
	via := l.renewalRoute(a.attempt)
	l.stats.renewals.Add(1)
	r.wg.Go(func() {
		// Confirmed later than this, it would be past its soft deadline.
		ctx, cancel := context.WithTimeout(r.workCtx, n.Lease-n.Soft)
		defer cancel()
		res, err := l.deps.Control.Do(ctx, cmd, via)
		if err != nil {
			l.stats.renewalsUnanswered.Add(1)
			l.log.Debug("renewal not confirmed", "seq", a.seq, "via", via, "err", err)
			return
		}
		code := res.Code
		if codes := lord.Answers(res); len(codes) == 1 {
			code = codes[0]
		}
		l.post(func(now clock.Reading) { l.executeActions(r.holder.onRenewalReply(now, a.epoch, a.seq, code)) })
	})
}

// renewalRoute is the way a renewal goes: the first of a round to the leader as known, then every other one through another
// voter, so a cut between this node and the leader alone does not cost lordship (R9).
func (l *Legion) renewalRoute(try int) string {
	if try%2 == 0 {
		return ""
	}
	var voters []string
	for _, p := range l.deps.Peers.Peers() {
		if p.Voter && p.Alive && p.ID != l.deps.ID {
			voters = append(voters, p.ID)
		}
	}
	if len(voters) == 0 {
		return ""
	}
	return voters[try/2%len(voters)]
}

func (l *Legion) sendRelease(a holderAction) {
	r := &l.run
	cmd := lord.Release(l.cfg.Name, a.epoch, a.incarnation, a.reason)
	r.wg.Go(func() {
		ctx, cancel := context.WithTimeout(r.workCtx, releaseTimeout)
		defer cancel()
		res, err := l.deps.Control.Do(ctx, cmd, "")
		if err != nil {
			l.log.Debug("release not agreed", "epoch", a.epoch, "err", err)
			return
		}
		if res.Code == op.OK || res.Code == op.Refused {
			l.log.Debug("released", "epoch", a.epoch, "reason", a.reason, "code", res.Code)
			l.post(func(clock.Reading) {
				if a.incarnation == l.deps.Boot {
					r.holder.onReleased(a.epoch)
				}
			})
		}
	})
}

// startWorkload starts what the epoch runs and then follows it to its end.
func (l *Legion) startWorkload(a holderAction, n lord.Numbers) {
	r := &l.run
	ticket, err := NewTicket(l.cfg.Name, l.deps.ID, l.deps.Boot, a.epoch).Seal(l.deps.TicketKey)
	if err != nil {
		l.log.Error("no release ticket for this epoch", "err", err) // costs time if this process dies, nothing else
	}
	c := Charge{
		Legion: l.cfg.Name, Node: l.deps.ID, Epoch: a.epoch, Numbers: n, Since: a.leaseStart,
		LordHooks: l.cfg.Lord, UnlordHooks: l.cfg.Unlord, HookTimeout: l.cfg.HookTimeout, Ticket: ticket,
	}
	r.wg.Go(func() {
		w, err := l.newWorkload(c)
		l.post(func(now clock.Reading) {
			if err != nil {
				l.log.Error("cannot start what the lord runs", "epoch", a.epoch, "err", err)
			} else {
				r.workload = w
			}
			l.executeActions(r.holder.onWorkloadStarted(now, a.epoch, err == nil))
		})
		if err == nil {
			l.watchWorkload(a.epoch, w)
		}
	})
}

func (l *Legion) newWorkload(c Charge) (Ward, error) {
	if l.deps.Guard == nil {
		return newNoopWorkload(), nil
	}
	return l.deps.Guard.Start(c)
}

// watchWorkload tells the holder of the ward's end.
func (l *Legion) watchWorkload(epoch uint64, w Ward) {
	r := &l.run
	select {
	case <-w.Ended():
		l.post(func(now clock.Reading) { l.executeActions(r.holder.onWorkloadStopping(now, epoch)) })
	case <-w.Down():
	case <-r.abandoned:
		return
	}
	select {
	case <-w.Down():
		l.post(func(now clock.Reading) {
			r.workload = nil
			l.executeActions(r.holder.onWorkloadDown(now, epoch, w.Outcome()))
		})
	case <-r.abandoned:
	}
}

// recordProposal logs and counts what came of a proposal.
func (l *Legion) recordProposal(p proposal, res op.Result, err error) {
	if err != nil || res.Code != op.OK {
		l.log.Debug("proposal came to nothing", "what", p.kind, "node", p.node, "code", res.Code, "err", err)
		return
	}
	switch p.kind {
	case "grant":
		l.stats.grants.Add(1)
	case "expire":
		l.stats.expires.Add(1)
	case "handover":
		l.stats.handovers.Add(1)
	case "revoke":
		l.stats.revokes.Add(1)
	}
	name := p.node
	if m, ok := l.View().Member(p.node); ok && m.Name != "" {
		name = m.Name
	}
	l.log.Debug("agreed on lordship", "what", p.kind, "to", name, "why", p.reason)
}
