package legion

import (
	"context"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

const releaseTimeout = time.Second // timeout of one attempt to commit a Release

// executeActions performs the actions that the lease holder returned. It first publishes the current lease, so that
// IsLord reflects the change before any action takes effect.
func (l *Legion) executeActions(actions []lease.Action) {
	h := l.run.holder
	if now := h.Snapshot(); now == nil || l.lease.Load() == nil || *now != *l.lease.Load() {
		l.lease.Store(now)
	}

	for _, a := range actions {
		switch a.Kind {
		case lease.DoRenew:
			l.sendRenewal(a, h.Timing())
		case lease.DoStart:
			l.startWorkload(a, h.Timing())
		case lease.DoExtend:
			l.withWorkload(func(w lease.Workload) { w.Extend(a.LeaseStart) })
			l.logRenewalGap()
		case lease.DoStop:
			l.withWorkload(func(w lease.Workload) { w.Stop(h.Timing().StopGrace) })
		case lease.DoAbort:
			l.withWorkload(lease.Workload.Abort)
		case lease.DoKill:
			l.log.Warn("lease is about to expire; killing the lord's daemons and hooks",
				"epoch", a.Epoch, "time_left_for_unlord_hooks", h.Timing().Cleanup)
			l.withWorkload(lease.Workload.Kill)
		case lease.DoAbandon:
			l.log.Warn("unlord failure was cleared; releasing the lease", "epoch", a.Epoch)
			if w, ok := l.run.workload.(UnlordWorkload); ok {
				w.Abandon()
			}
		case lease.DoRelease:
			l.sendRelease(a)
		case lease.DoBecomeLord:
			l.becomeLord(a.Epoch)
		case lease.DoLoseLordship:
			l.run.lostEpoch = a.Epoch
			l.run.lostAt = l.deps.Clock.Now()
			l.run.lostCause = l.ownCause(a.Detail)
			l.loseLordship(a.Epoch, a.Detail)
		case lease.DoAlarm:
			l.stats.alarms.Add(1)
			l.log.Error("lord did not stop cleanly", "epoch", a.Epoch, "reason", a.Detail)
		}
	}
}

// logRenewalGap logs, once after an in-place upgrade, how long the lease went without a confirmed renewal.
func (l *Legion) logRenewalGap() {
	if r := &l.run; r.renewalGapStart != nil {
		l.log.Info("lease renewed after upgrade", "epoch", r.holder.Epoch(), "since_last", l.deps.Clock.Now().MaxSince(*r.renewalGapStart))
		r.renewalGapStart = nil
	}
}

func (l *Legion) withWorkload(do func(lease.Workload)) {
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
	l.log.Info("this node is no longer lord", "epoch", epoch, "reason", reason)
}

// sendRenewal proposes a lease renewal in the background and passes the reply to the holder. The renewed lease counts
// from the time at which the holder decided to send it, which is before the actual send.
func (l *Legion) sendRenewal(a lease.Action, timing lord.LeaseTiming) {
	r := &l.run
	cmd := lord.Renew(l.deps.ID, a.Incarnation, lord.Renewal{Legion: l.cfg.Name, Epoch: a.Epoch, Seq: a.Seq})
	via := lease.RenewalRoute(a.Attempt, l.deps.ID, l.deps.Peers.LiveMembers)
	l.stats.renewals.Add(1)

	r.wg.Go(func() {
		// A confirmation that arrives after this timeout would already be past its soft deadline.
		ctx, cancel := context.WithTimeout(r.workCtx, timing.Lease-timing.Soft)
		defer cancel()
		res, err := l.deps.Control.Do(ctx, cmd, via)
		if err != nil {
			l.stats.renewalsUnanswered.Add(1)
			l.log.Debug("renewal not confirmed", "seq", a.Seq, "via", via, "err", err)
			return
		}

		code := res.Code
		if codes := lord.RenewCodes(res); len(codes) == 1 {
			code = codes[0]
		}
		l.post(func(now clock.Reading) { l.executeActions(r.holder.OnRenewalReply(now, a.Epoch, a.Seq, code)) })
	})
}

func (l *Legion) sendRelease(a lease.Action) {
	r := &l.run
	cmd := lord.WithCause(lord.Release(l.cfg.Name, a.Epoch, a.Incarnation, a.Reason), string(l.releaseCause(a)))
	r.wg.Go(func() {
		ctx, cancel := context.WithTimeout(r.workCtx, releaseTimeout)
		defer cancel()
		res, err := l.deps.Control.Do(ctx, cmd, "")
		if err != nil {
			l.log.Debug("lease release not committed", "epoch", a.Epoch, "err", err)
			return
		}

		if res.Code == op.OK || res.Code == op.Refused {
			l.log.Debug("lease released", "epoch", a.Epoch, "reason", a.Reason, "code", res.Code)
			l.post(func(clock.Reading) {
				if a.Incarnation == l.deps.Incarnation {
					r.holder.OnReleased(a.Epoch)
				}
			})
		}
	})
}

// startWorkload starts the hooks and daemons of an epoch in the background and watches them until they have exited.
func (l *Legion) startWorkload(a lease.Action, timing lord.LeaseTiming) {
	r := &l.run
	ticket, err := NewTicket(l.cfg.Name, l.deps.ID, l.deps.Incarnation, a.Epoch).Seal(l.deps.TicketKey)
	if err != nil {
		l.log.Error("failed to create release ticket; failover after a crash will wait for lease expiry", "err", err)
	}

	spec := lease.WorkloadSpec{
		Legion: l.cfg.Name, Node: l.deps.ID, Epoch: a.Epoch, Timing: timing, Since: a.LeaseStart,
		LordHooks: l.cfg.Lord, UnlordHooks: l.cfg.Unlord, HookTimeout: l.cfg.HookTimeout, Ticket: ticket,
	}

	lordCtx := l.lordCtx.Load().ctx // of this epoch, because DoBecomeLord precedes DoStart
	r.wg.Go(func() {
		w, err := l.newWorkload(lordCtx, spec)
		l.post(func(now clock.Reading) {
			if err != nil {
				l.log.Error("failed to start the lord's daemons and hooks", "epoch", a.Epoch, "err", err)
				r.hookFailure = "the guardian failed to start"
			} else {
				r.workload = w
			}
			l.executeActions(r.holder.OnWorkloadStarted(now, a.Epoch, err == nil))
		})

		if err == nil {
			l.watchWorkload(a.Epoch, w)
		}
	})
}

// watchWorkload notifies the holder when the workload begins to stop, and again when all its processes are reaped.
func (l *Legion) watchWorkload(epoch uint64, w lease.Workload) {
	r := &l.run
	select {
	case <-w.Ended():
		l.post(func(now clock.Reading) { l.executeActions(r.holder.OnWorkloadStopping(now, epoch)) })
	case <-w.Down():
	case <-r.abandoned:
		return
	}

	select {
	case <-w.Down():
		l.post(func(now clock.Reading) {
			l.pollUnlord()
			r.workload = nil
			outcome := w.Outcome()
			r.hookFailure = l.cfg.describeFailure(outcome)
			r.outcome = &outcome
			l.reportWorkloadDown(now)
		})
	case <-r.abandoned:
	}
}

// recordProposal logs and counts the result of a command that the granter proposed.
func (l *Legion) recordProposal(p proposal, res op.Result, err error) {
	if err != nil || res.Code != op.OK {
		l.log.Debug("lease command failed", "command", p.kind, "node", p.node, "code", res.Code, "err", err)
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
	l.log.Debug("lease command committed", "command", p.kind, "to", name, "reason", p.reason)
}
