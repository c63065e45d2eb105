package legion

import (
	"time"

	"github.com/cohortd/cohort/legion/lease"
)

// injectFault injects one random fault and schedules the next. Half of the faults target a lease holder.
func (s *simulator) injectFault() {
	if s.now >= simFaultPeriod-time.Second {
		return
	}
	s.after(s.between(200*time.Millisecond, 3500*time.Millisecond), s.injectFault)
	n, other := s.all[s.r.IntN(s.nodes)], s.all[s.r.IntN(s.nodes)]

	if s.oneIn(2) {
		for _, m := range s.all {
			if m.hasEpoch() {
				n = m
			}
		}
	}

	p := n.legions[s.r.IntN(len(n.legions))]
	switch s.r.IntN(24) {
	case 0, 1, 2:
		n.pause(s.between(50*time.Millisecond, 20*time.Second))
	case 3:
		p.stall(s.between(0, s.timing.Stall))
	case 4:
		p.stall(s.between(time.Second, 20*time.Second))
	case 5, 6, 7:
		n.kill(s.between(50*time.Millisecond, 4*time.Second))
	case 8:
		n.crash(s.between(500*time.Millisecond, 8*time.Second))
	case 9:
		n.stop(s.between(50*time.Millisecond, 4*time.Second))
	case 10:
		n.upgrade(s.between(50*time.Millisecond, 2*time.Second))
	case 11, 12:
		s.partition(n, other)
	case 13:
		s.partition(n, other)
		s.partition(other, n)
	case 14:
		for _, m := range s.all {
			s.partition(n, m)
			s.partition(m, n)
		}
	case 15:
		s.log.dropLeader()
	case 16:
		n.installSnapshot()
	case 17:
		n.lateUntil = s.now + s.between(time.Second, 7*time.Second)
	case 18:
		n.hookFails, n.undoFails = s.oneIn(2), s.oneIn(4)
	case 19:
		n.draining, n.drainingSince = s.oneIn(2), s.now
	case 20:
		p.valor = int64(s.r.IntN(50))
		other.draining = false
	case 21:
		p.guardian.crashDaemon(s.r.IntN(simDaemons))
	case 22:
		if n.running() {
			p.guardian.killGuardian()
		}
	case 23:
		if !s.recovered && s.oneIn(2) {
			s.recovered = true
			s.log.recover()
		}
	}
	s.broken.injectExtraFaults(s, n)
}

// changeHealth makes a random member healthy or unhealthy, and schedules the next change.
func (s *simulator) changeHealth() {
	if s.now >= simFaultPeriod-time.Second {
		return
	}
	s.after(s.between(200*time.Millisecond, 3*time.Second), s.changeHealth)
	n := s.all[s.r.IntN(s.nodes)]
	p := n.legions[s.r.IntN(len(n.legions))]
	p.health = Health{CheckFailing: s.oneIn(4), Daemons: DaemonHealth(s.r.IntN(3))}
	s.tracef("%s has health %+v in %s", n.id, p.health, p.c.name)
}

// hasEpoch reports whether the node is accepting, holding or releasing a lease, itself or for a client.
func (n *simNode) hasEpoch() bool {
	for _, p := range n.legions {
		if n.up && p.holder.Phase() != lease.Idle {
			return true
		}
	}
	return n.up && n.relay != nil && n.relay.hasClient(n.fsm.Lock(simLockName))
}

func (s *simulator) partition(from, to *simNode) {
	if from == to {
		return
	}
	s.partitions[from.n][to.n]++
	s.after(s.between(300*time.Millisecond, 12*time.Second), func() {
		if !s.healed {
			s.partitions[from.n][to.n]--
		}
	})
}

// heal clears all active faults and ends the fault period.
func (s *simulator) heal() {
	s.healed = true
	s.healClients()
	for _, n := range s.all {
		clear(s.partitions[n.n])
		n.pausedUntil, n.lateUntil = min(n.pausedUntil, s.now), min(n.lateUntil, s.now)
		n.draining, n.hookFails, n.undoFails, n.voter.excludedUntil = false, false, false, 0
		for _, p := range n.legions {
			p.valor, p.health = p.defaultValor(), Health{}
			if w := p.guardian; w != nil {
				w.stalledUntil = min(w.stalledUntil, s.now)
				w.tick()
			}
		}

		n.resume()
		if n.booting && !n.sweeping && !n.upgrading {
			n.sweep()
		}
	}
}

// The safety guarantee assumes that the main process or the guardian can run within the stall budget. No fault below
// disables both for longer, unless the run tests exactly that case.

// guardiansCanRun reports whether all guardians of the node can run within the stall budget, so that the main process
// may be paused or killed.
func (n *simNode) guardiansCanRun() bool {
	for _, p := range n.legions {
		if w := p.guardian; w != nil && w.phase != simDown && (w.dead || w.stalledUntil > n.s.now+n.s.timing.Stall) && !n.s.broken.bothStop {
			return false
		}
	}
	return true
}

func (n *simNode) pause(d time.Duration) {
	s := n.s
	if !n.up || !n.guardiansCanRun() {
		return
	}
	s.tracef("%s is paused for %v", n.id, d)
	n.pausedUntil = max(n.pausedUntil, s.now+d)
	s.at(n.pausedUntil, n.resume)
	if s.broken.bothStop {
		for _, p := range n.legions {
			p.guardian.stall(d)
		}
	}
}

// stall pauses the member's guardian. If the main process is not running either, the pause is limited to the stall
// budget.
func (sm *simMember) stall(d time.Duration) {
	n, s := sm.n, sm.s
	if !n.running() && !s.broken.bothStop {
		if sm.guardian.stopped() {
			return
		}
		d = min(d, s.timing.Stall)
	}
	s.tracef("guardian of %s is paused for %v", n.id, d)
	sm.guardian.stall(d)
}

func (n *simNode) kill(restart time.Duration) {
	b := &n.s.broken
	if !n.up || !n.guardiansCanRun() && !b.killStopped {
		return
	}
	n.s.tracef("%s is killed", n.id)
	n.exit()
	n.orphanGuardians()

	if b.bothKilled {
		for _, p := range n.legions {
			for _, w := range p.guardians {
				w.dead = w.dead || w.phase != simDown
			}
		}
		restart *= 5
	}
	n.boot(restart)
}

// orphanGuardians notifies the node's guardians that the main process has exited.
func (n *simNode) orphanGuardians() {
	for _, p := range n.legions {
		for _, w := range p.guardians {
			w.orphan()
		}
	}
}

func (n *simNode) crash(restart time.Duration) {
	if !n.up {
		return
	}
	n.s.tracef("machine of %s is lost", n.id)
	n.exit()
	n.crashes++
	n.crashClients()

	for _, p := range n.legions {
		for _, w := range p.guardians {
			w.crash()
		}
	}
	n.boot(restart)
}

// stop shuts the main process down gracefully, within a time limit, and restarts it after the given delay.
func (n *simNode) stop(restart time.Duration) {
	s := n.s
	if !n.running() || n.shuttingDown || n.handingOff {
		return
	}
	s.tracef("%s is shutting down", n.id)
	n.shuttingDown = true
	life, until := n.generation, s.now+s.timing.StopGrace+lease.RevokeMargin+2*s.timing.Lease
	var poll func()

	poll = func() {
		if n.generation != life {
			return
		}

		n.onMain(func() {
			if n.hasEpoch() && s.now < until {
				s.after(50*time.Millisecond, poll)
				return
			}
			n.exit()
			n.orphanGuardians()
			n.boot(restart)
		})
	}
	poll()
}

// upgrade simulates an in-place upgrade: the main process is unavailable for a while, then resumes as the same
// incarnation with the same guardians.
func (n *simNode) upgrade(away time.Duration) {
	s := n.s
	if !n.running() || n.shuttingDown || n.handingOff {
		return
	}
	s.tracef("%s starts an upgrade", n.id)
	if s.oneIn(5) {
		away *= 4 // can exceed the lease
	}

	n.handingOff = true
	life, until := n.generation, s.now+handoffTimeout
	var poll func()
	poll = func() {
		if n.generation == life {
			n.onMain(func() {
				switch {
				case n.canHandOff() && n.guardiansCanRun():
					n.handOff(away)
				case s.now > until:
					n.handingOff = false
					n.stop(0)
				default:
					s.after(20*time.Millisecond, poll)
				}
			})
		}
	}
	poll()
}

// canHandOff reports whether the state of every holder can be passed to a new binary.
func (n *simNode) canHandOff() bool {
	for _, p := range n.legions {
		if p.holder.HandoffBlocker(n.readClock()) != "" {
			return false
		}
	}
	return true
}

// handOff simulates the exec of the new binary, which resumes after the given delay.
func (n *simNode) handOff(away time.Duration) {
	s := n.s
	s.tracef("%s is down for an upgrade for %v", n.id, away)
	var handoffs []lease.Handoff
	for _, p := range n.legions {
		from := p.holder.Handoff()
		if s.broken.resetRenewSeq {
			from.RenewSeq = 0
		}
		handoffs = append(handoffs, from)
	}

	n.exit()
	n.booting, n.upgrading = true, true
	lost := n.crashes
	s.after(away, func() {
		switch {
		case n.crashes != lost:
		case s.oneIn(5): // the new binary cannot read the handoff
			n.upgrading = false
			n.orphanGuardians()
			n.boot(0)
		default:
			n.resumeFrom(handoffs)
		}
	})
}

func (n *simNode) resumeFrom(handoffs []lease.Handoff) {
	queued := n.pipeBuffer
	n.resetProcess()
	for i, p := range n.legions {
		workload := p.guardian
		p.reset()
		for _, w := range p.guardians {
			w.generation = n.generation
		}

		actions := p.holder.Resume(n.readClock(), handoffs[i])
		if p.holder.Phase() != lease.Idle {
			p.guardian = workload
		}
		p.executeActions(actions)
	}

	n.s.tracef("%s resumes as incarnation %d", n.id, n.counter)
	n.start()
	for _, do := range queued {
		n.onMain(do)
	}
}

func (g *simGuardian) crashDaemon(i int) {
	if g != nil {
		g.exitDaemon(&g.daemons[i], 0, 0)
	}
}

// freeze pauses the whole machine for d. Its clocks keep running only if clocks is true.
func (n *simNode) freeze(d time.Duration, clocks bool) {
	s := n.s
	if s.now < n.frozenUntil {
		return
	}
	s.tracef("machine of %s is frozen for %v, clocks running: %v", n.id, d, clocks)
	n.frozenUntil = s.now + d
	n.pausedUntil = max(n.pausedUntil, n.frozenUntil)

	for _, p := range n.legions {
		for _, w := range p.guardians {
			w.stall(d)
		}
	}

	if !clocks {
		n.clock.setRates(s.now, 0, 0, 0)
	}

	s.at(n.frozenUntil, func() {
		n.clock.setRates(s.now, n.rates[0], n.rates[1], n.rates[2])
		n.resume()
		for _, p := range n.legions {
			for _, w := range p.guardians {
				w.tick()
			}
		}
	})
}
