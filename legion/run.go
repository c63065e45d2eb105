package legion

import (
	"context"
	"errors"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/clock"
)

const (
	reconcileInterval      = 100 * time.Millisecond // how often everything is looked at, if nothing happens
	drainTimeout           = 2 * time.Second        // until a draining lord stops without having been asked by the granter
	minAnnounceGap         = 20 * time.Millisecond  // least time between two announcements
	proposeRetry           = 100 * time.Millisecond
	shutdownReleaseTimeout = 2 * time.Second
	proposeTimeout         = 2 * time.Second
)

// errWorkloadStuck says that what an epoch ran is still not gone long after it was killed.
var errWorkloadStuck = errors.New("legion: a killed process does not go away; the lease has to run out")

// Run lives until ctx ends, then stops what it rules, releases the lease, says farewell and returns when all that it
// started is gone; after Keep it leaves all of that to another program. The node has swept what older boots left before
// it calls Run (R30).
func (l *Legion) Run(ctx context.Context, ready func()) error {
	work, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	r := &l.run
	r.workCtx = work
	r.abandoned = make(chan struct{})
	r.holder = newHolder(l.cfg.Name, l.deps.ID, l.deps.Boot, l.deps.Swept())
	r.holder.firstLocalIncarnation = uint64(l.deps.Since)
	r.granter = newGranter(grantPolicy{
		quorum: l.cfg.Quorum, preemptDelay: l.cfg.PreemptDelay, noPreempt: l.cfg.NoPreempt,
		announceInterval: l.cfg.Announce, baseSuspension: l.cfg.LordError, timing: l.cfg.Numbers,
	})
	r.present = map[string]string{}
	r.wg.Go(func() { l.hooks.serve(context.WithoutCancel(ctx)) })
	if l.deps.Resume != nil {
		l.resume(l.deps.Resume)
	} else {
		l.queueHooks("setup", l.cfg.Setup)
	}
	ready()
	err := l.loop(ctx)
	if l.handoffRequested.Load() {
		l.saveHandoff()
	} else {
		l.queueHooks("death", l.cfg.Death)
	}
	l.hooks.close()
	close(r.abandoned)
	cancel() // renewals and proposals; hooks end by their own limit
	r.wg.Wait()
	return err
}

func (l *Legion) loop(ctx context.Context) error {
	timer := time.NewTimer(reconcileInterval)
	defer timer.Stop()
	done := ctx.Done()
	var since clock.Reading // when the end was asked for
	for {
		// Taken before looking: what comes while a turn is under way wakes the next.
		applied, peers := l.deps.Control.Applied(), l.deps.Peers.Changed()
		now, wait := l.reconcile()
		if l.run.handingOff {
			if l.handoffBlocker(now) == "" {
				return nil
			}
			if now.Longest(since) > handoffTimeout {
				l.log.Warn("lordship is not handed on", "why", l.handoffBlocker(now))
				l.run.handingOff, l.run.shuttingDown, since = false, true, now
			}
		}
		if l.run.shuttingDown {
			if l.shutdownComplete(now) {
				l.announceLeaving(now)
				return nil
			}
			if now.Longest(since) > l.shutdownTimeout() {
				l.announceLeaving(now)
				return errWorkloadStuck
			}
		}
		timer.Reset(wait)
		select {
		case <-done:
			done, since = nil, l.deps.Clock.Now()
			l.run.handingOff = l.handoffRequested.Load()
			l.run.shuttingDown = !l.run.handingOff
		case <-applied:
		case <-peers:
		case <-l.wakeCh:
		case <-timer.C:
		}
	}
}

// shutdownComplete says whether nothing is left to do here: this node holds nothing, and if it leads, the next lord is granted.
func (l *Legion) shutdownComplete(now clock.Reading) bool {
	h := l.run.holder
	if h.busy() {
		return h.releasePendingFor(now) > shutdownReleaseTimeout // nobody agrees on anything; the lease runs out
	}
	if r := &l.run; !r.released {
		r.released, r.releasedAt = true, now
	}
	v := l.View()
	return !l.deps.Control.Leading() || v.successor == "" || v.Phase != lord.Vacant || now.Longest(l.run.releasedAt) > shutdownReleaseTimeout
}

// shutdownTimeout is how long the end may take: an orderly stop, a lease after it, and the next lord.
func (l *Legion) shutdownTimeout() time.Duration {
	n := l.run.holder.timing
	return n.StopGrace + revokeMargin + 2*n.Lease + shutdownReleaseTimeout
}

// reconcile looks at everything once and does what there is to do. It answers when that was and how long it may sleep.
func (l *Legion) reconcile() (now clock.Reading, wait time.Duration) {
	r := &l.run
	l.mu.Lock()
	events := l.events
	l.events = nil
	l.mu.Unlock()
	s := l.deps.State(l.cfg.Name)
	// The clock comes after the table: this process may be stopped between any two lines, and what is seen applied must
	// not count from before it was (R6).
	now = l.deps.Clock.Now()
	for _, event := range events {
		event(now)
	}
	members, w := l.membersAndIntent(now, s)
	r.granter.observe(now, s, members, l.deps.ID)
	due := l.announceIfDue(now, s, members)
	l.executeActions(r.holder.step(now, s, w))
	l.propose(now, s)
	l.publishView(now, s, members)
	l.fetchScrolls(now)
	return now, min(r.holder.nextWakeup(now, reconcileInterval), due)
}

// membersAndIntent is who is here, this node included, and what this node wants.
func (l *Legion) membersAndIntent(now clock.Reading, s lord.State) ([]Member, nodeIntent) {
	peers := l.deps.Peers.Peers()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.steppedDown && now.Longest(l.steppedDownAt) >= stepDownCooldown {
		l.steppedDown = false
	}
	draining := l.draining || l.run.shuttingDown
	w := nodeIntent{decline: draining || l.run.handingOff, quit: l.run.shuttingDown || l.draining && now.Longest(l.drainingSince) >= drainTimeout}
	self := Member{
		ID: l.deps.ID, Name: l.deps.Name, Boot: l.deps.Boot, Valor: l.valor, Draining: draining, Stepped: l.steppedDown,
		Suspended: l.run.granter.excluded.suspended[l.deps.ID], Lord: l.run.holder.phase == phaseLord,
		Vote: l.run.granter.best, Epoch: s.Epoch, Scroll: l.cfg.Scroll, Alive: true, Fresh: true, Heard: now,
	}
	members := append(l.memberSet.members(now, l.cfg.Announce, peers), self)
	sortMembers(members)
	return members, w
}

// announceIfDue announces this node when it has something new to say, or once an interval. It answers when the next is due.
func (l *Legion) announceIfDue(now clock.Reading, s lord.State, members []Member) time.Duration {
	r := &l.run
	self, _ := findMember(members, l.deps.ID)
	a := announcement{
		valor: uint32(self.Valor), epoch: s.Epoch, viewHash: viewHash(members), scrollVersion: 1,
		scrollLen: uint32(len(self.Scroll)), scrollDigest: hashScroll(self.Scroll),
	}
	for f, on := range map[announcementFlags]bool{
		flagDraining: self.Draining, flagSuspended: self.Suspended, flagSteppedDown: self.Stepped, flagLord: self.Lord,
	} {
		if on {
			a.flags |= f
		}
	}
	a.vote, _ = parseUUID(r.granter.best)
	if len(self.Scroll) <= maxInlineScroll {
		a.scroll = []byte(self.Scroll)
	}
	ago := now.Longest(r.announcedAt)
	if !r.announced || ago >= l.cfg.Announce || l.announcementChanged(a) && ago >= minAnnounceGap {
		a.leaseLeft = l.lease.Load().validFor(now)
		l.announce(now, a)
		return l.cfg.Announce
	}
	if l.announcementChanged(a) {
		return minAnnounceGap - ago
	}
	return l.cfg.Announce - ago
}

// announcementChanged says whether a differs from what was said last, but for what changes all the time.
func (l *Legion) announcementChanged(a announcement) bool {
	b := l.run.lastAnnouncement
	return a.valor != b.valor || a.flags != b.flags || a.vote != b.vote || a.epoch != b.epoch || a.scrollDigest != b.scrollDigest
}

func (l *Legion) announce(now clock.Reading, a announcement) {
	l.mu.Lock()
	sealed, err := l.sealer.seal(a.encode())
	if err == nil {
		l.ownAnnouncement = sealed
	}
	l.mu.Unlock()
	if err != nil {
		l.log.Error("cannot announce", "err", err)
		return
	}
	l.run.lastAnnouncement, l.run.announcedAt, l.run.announced = a, now, true
	l.stats.announced.Add(1)
	l.deps.Gossip.Spread(l.gossipKey(l.id), sealed)
}

// announceLeaving takes this node out of the others' view at once.
func (l *Legion) announceLeaving(now clock.Reading) {
	a := l.run.lastAnnouncement
	a.flags |= flagLeaving | flagDraining
	a.flags &^= flagLord
	a.leaseLeft = 0
	l.announce(now, a)
}

// propose has the granter decide, if this node leads. One proposal at a time is under way.
func (l *Legion) propose(now clock.Reading, s lord.State) {
	r := &l.run
	if r.proposing || !l.deps.Control.Leading() || r.proposalFailed && now.Longest(r.proposalFailedAt) < proposeRetry {
		return
	}
	p, ok := r.granter.decide(now, s)
	if !ok {
		return
	}
	r.proposing = true
	r.wg.Go(func() {
		ctx, cancel := context.WithTimeout(r.workCtx, proposeTimeout)
		defer cancel()
		res, err := l.deps.Control.Do(ctx, p.cmd, "")
		l.post(func(now clock.Reading) {
			r.proposing = false
			r.proposalFailed, r.proposalFailedAt = err != nil || res.Code != 0, now
			l.recordProposal(p, res, err)
		})
	})
}
