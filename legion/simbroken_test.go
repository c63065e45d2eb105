package legion

import (
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

// brokenRuleSet selects safety rules to disable, or faults outside the guarantee to inject, in order to test that the
// invariant checker detects the consequences.
type brokenRuleSet struct {
	lordOnGrant         bool // R7: a node becomes lord on the grant, without a renewal
	replyConfirmsNewest bool // R8: any reply confirms the newest renewal
	reuseIncarnation    bool // R2: a restarted node keeps its incarnation
	noSweep             bool // R30: a restarted node does not kill leftover processes
	localTiming         bool // R4: the holder uses its locally configured lease timing
	ticketPerDaemon     bool // R17: the ticket is sent when any one daemon exits
	hookInMain          bool // R12: the effect of a lord hook outlives the main process
	oneKiller           bool // R13: only the guardian kills the workload
	uncheckedExpire     bool // R3d: Expire does not check the renewal index
	uncheckedRelease    bool // R3c: a node's Release ends its current epoch, whichever it names
	shortWait           bool // W: the granter waits only L/2
	oneClock            bool // R5: the raw clock is ignored
	ignoreGuardianExit  bool // R20: the main process does not notice that the guardian exits
	alwaysSendTicket    bool // R24: the ticket is sent even if the main process is alive
	noEra               bool // R28: a recovered log does not start a new era
	resetRenewSeq       bool // R29: renewal sequence numbers restart after an upgrade

	// Rules of locks.
	releaseOnClose        bool // the node releases the lock when a connection of its holder is closed
	releaseOnRestart      bool // a restarted node releases the lock that its client holds, as in R31
	nodeRenews            bool // the node renews for its client, whether or not the client does
	confirmLocally        bool // the node confirms a renewal from its own replica, before it is committed
	noEraWait             bool // R28: a lock that the recovered log lacks is granted at once
	releaseBeforeChildren bool // the lock is released when the command has exited, although its child has not

	// Faults that the guarantee does not cover.
	bothStop     bool // the main process and the guardian are paused together
	killStopped  bool // the main process may be killed while its guardian is paused
	bothKilled   bool // the main process and the guardian are killed together
	freeze       bool // the whole machine is frozen
	freezeClocks bool // the machine is frozen and its clocks stop
	stalls       bool // guardians repeatedly stall for the maximum allowed time

	// Rules that affect only failover time.
	noTicket       bool // R25: no release ticket is sent
	noDeadMark     bool // R26: a dead incarnation is not marked
	uncheckedGrant bool // R1: Grant does not check the vacancy index
	keepStaleEpoch bool // R31: an earlier incarnation's lease is left to expire
}

// rewriteCommand modifies a command before it is committed, to bypass the preconditions that are disabled.
func (b *brokenRuleSet) rewriteCommand(all []*simNode, t *lord.StateMachine, cmd []byte) []byte {
	if *b == (brokenRuleSet{}) || cmd[1] == kindRenew || cmd[1] == kindLock {
		return cmd
	}
	r := op.NewReader(cmd[2:])
	name := string(r.Bytes())
	s := t.State(name)

	switch kind := cmd[1]; {
	case kind == kindExpire && b.uncheckedExpire:
		if epoch, seen := r.Uvarint(), r.Uvarint(); epoch == s.Epoch && seen != s.RenewIndex {
			for _, n := range all {
				if n.id == s.Holder {
					n.lateUntil = n.s.now + 2*time.Second // the holder gets its renewal reply before it applies this entry
				}
			}
		}
		return lord.Expire(name, s.Epoch, s.RenewIndex)
	case kind == kindGrant && b.uncheckedGrant:
		node, incarnation := string(r.Bytes()), r.Uvarint()
		return lord.Grant(name, node, incarnation, s.VacancyIndex, simTiming())
	case kind == kindRelease:
		epoch, incarnation, reason := r.Uvarint(), r.Uvarint(), lord.Reason(r.Byte())
		if b.uncheckedRelease && uint32(incarnation) == uint32(s.Incarnation) {
			epoch, incarnation = s.Epoch, s.Incarnation
		}
		if b.noDeadMark && reason == lord.Dead {
			reason = lord.Lost
		}
		return lord.Release(name, epoch, incarnation, reason)
	}
	return cmd
}

// deliverReply delivers the reply to a renewal. With replyConfirmsNewest it sometimes forces the harmful case: the
// reply is delayed while the node's outgoing messages are dropped.
func (b *brokenRuleSet) deliverReply(n *simNode, do func()) {
	s := n.s
	if !b.replyConfirmsNewest || s.healed || !s.oneIn(20) {
		do()
		return
	}
	for _, m := range s.all {
		s.partition(n, m)
	}
	s.after(s.between(time.Second, 4*time.Second), func() { n.onMain(do) })
}

// holderState returns the lease state as the holder sees it under the broken rules.
func (b *brokenRuleSet) holderState(s lord.State) lord.State {
	if b.localTiming {
		s.Timing.Lease = 10 * time.Second
	}
	return s
}

// granterState returns the lease state as the granter sees it under the broken rules.
func (b *brokenRuleSet) granterState(s lord.State) lord.State {
	if b.shortWait {
		s.Timing.Lease /= 2
	}
	return s
}

// afterHolderStep implements lordOnGrant by confirming the first renewal without a reply.
func (b *brokenRuleSet) afterHolderStep(p *simMember, now clock.Reading) {
	if h := p.holder; b.lordOnGrant && h.Phase() == lease.Accepting {
		p.executeActions(h.OnRenewalReply(now, h.Epoch(), p.renewSeq, op.OK))
	}
}

// afterRelayStep implements releaseOnRestart and nodeRenews.
func (b *brokenRuleSet) afterRelayStep(r *simRelay, l lord.Lock) {
	switch {
	case l.Phase != lord.Held, !r.hasClient(l):
	case b.releaseOnRestart && l.Epoch <= r.earlier:
		r.proposeRelease(l)
	case b.nodeRenews:
		r.renewForClient(l, 0)
	}
}

// injectExtraFaults injects the faults that the broken rules add to the usual ones.
func (b *brokenRuleSet) injectExtraFaults(s *simulator, n *simNode) {
	if (b.freeze || b.freezeClocks) && s.oneIn(3) {
		n.freeze(s.between(time.Second, 20*time.Second), !b.freezeClocks)
	}
	if b.resetRenewSeq {
		n.upgrade(s.between(50*time.Millisecond, 2*time.Second))
	}
	for i := range 8 {
		if b.stalls {
			s.after(time.Duration(i)*400*time.Millisecond, func() { n.legions[0].stall(s.timing.Stall) })
		}
	}
}

// withLock replaces the legions with a lock.
func withLock(s *simSetup) { s.lock, s.legions = true, 0 }

// withSlewedClocks makes the adjustable clocks drift by one twelfth, which chrony's slewing can do.
func withSlewedClocks(s *simSetup) { s.slew = 0.083 }

// withSlowNetwork delays every message and commit, so that offers are accepted just before they time out.
func withSlowNetwork(s *simSetup) { s.slow, s.timing.Offer = true, 300*ms }

// withKillTiming returns a setup option that shortens the time from the kill time to lease expiry.
func withKillTiming(kill, stall, reap time.Duration) func(*simSetup) {
	return func(s *simSetup) {
		s.timing.Kill, s.timing.Stall, s.timing.Reap, s.reap = kill, stall, reap, reap
	}
}

// expectation is the result that the simulation must produce for one row of brokenRules.
type expectation uint8

const (
	wantUnsafe       expectation = iota // a safety violation (I1 to I3)
	wantSlow                            // any violation, such as a lord that is late, missing or without daemons
	wantRarelyUnsafe                    // a safety violation that is too rare to test for
	wantSafe                            // no safety violation, though failover may be slower
	wantClean                           // no violation at all
)

const ms = time.Millisecond

var brokenRules = []struct {
	name   string
	rule   string
	want   expectation
	seeds  int // maximum number of seeds to run
	broken brokenRuleSet
	setup  []func(*simSetup)
}{
	{"nothing", "", wantClean, 20, brokenRuleSet{}, nil},
	{"ticket sent per daemon", "R17", wantUnsafe, 100, brokenRuleSet{ticketPerDaemon: true}, nil},
	{"hooks run in main process", "R12", wantUnsafe, 100, brokenRuleSet{hookInMain: true}, nil},
	{"release ignores epoch", "R3", wantUnsafe, 100, brokenRuleSet{uncheckedRelease: true}, nil},
	{"incarnation reused", "R2", wantUnsafe, 300, brokenRuleSet{reuseIncarnation: true}, nil},
	{"incarnation reused and no sweep", "R2, R30", wantUnsafe, 100, brokenRuleSet{reuseIncarnation: true, noSweep: true}, nil},
	{"renewal sequence reset", "R29, frequent upgrades", wantUnsafe, 300, brokenRuleSet{resetRenewSeq: true}, nil},
	{"lease timing from local config", "R4", wantUnsafe, 100, brokenRuleSet{localTiming: true}, nil},
	{"reply confirms newest renewal", "R8", wantUnsafe, 300, brokenRuleSet{replyConfirmsNewest: true}, nil},
	{"expire ignores renewal index", "R3", wantUnsafe, 500, brokenRuleSet{uncheckedExpire: true}, []func(*simSetup){withSlowNetwork}},
	{"nothing, slow messages", "", wantSafe, 20, brokenRuleSet{}, []func(*simSetup){withSlowNetwork}},
	{"lord before first renewal", "R7", wantUnsafe, 500, brokenRuleSet{lordOnGrant: true}, nil},
	{"granter waits half the lease", "W", wantUnsafe, 100, brokenRuleSet{shortWait: true}, nil},
	{"only guardian kills", "R13, guardian stopped up to 20 s", wantUnsafe, 300, brokenRuleSet{oneKiller: true}, nil},
	{"no sweep", "R30, main killed while its guardian is stopped", wantUnsafe, 300, brokenRuleSet{noSweep: true, killStopped: true}, nil},
	{"guardian exit ignored", "R20", wantSlow, 100, brokenRuleSet{ignoreGuardianExit: true}, nil},
	{"ticket sent while main is alive", "R24", wantSlow, 100, brokenRuleSet{alwaysSendTicket: true}, nil},
	{"no era after a recovery", "R28", wantUnsafe, 100, brokenRuleSet{noEra: true}, nil},
	{"main and guardian both stopped", "not covered", wantUnsafe, 100, brokenRuleSet{bothStop: true}, nil},
	{"main and guardian both killed", "not covered, no pid namespace", wantUnsafe, 100, brokenRuleSet{bothKilled: true}, nil},
	{"machine frozen", "not covered", wantUnsafe, 100, brokenRuleSet{freeze: true}, nil},
	{"machine and clocks frozen", "not covered", wantUnsafe, 100, brokenRuleSet{freezeClocks: true}, nil},
	{"kill takes 10 s", "not covered", wantUnsafe, 100, brokenRuleSet{}, []func(*simSetup){func(s *simSetup) { s.reap = 10 * time.Second }}},
	// Two such clocks can differ by 0.8 s over one lease, and K leaves only 0.1 s beside S and Kd.
	{"clocks off by 8.3 %", "R5, one clock, K 1 s", wantRarelyUnsafe, 0, brokenRuleSet{oneClock: true, stalls: true}, []func(*simSetup){withSlewedClocks}},
	{"the same, K 0.5 s", "", wantRarelyUnsafe, 0, brokenRuleSet{oneClock: true, stalls: true}, []func(*simSetup){withSlewedClocks, withKillTiming(500*ms, 300*ms, 200*ms)}},
	{"the same, K 0.25 s", "", wantUnsafe, 500, brokenRuleSet{oneClock: true, stalls: true}, []func(*simSetup){withSlewedClocks, withKillTiming(250*ms, 50*ms, 200*ms)}},
	{"the same, K 0.25 s, both clocks", "R5 kept", wantSafe, 20, brokenRuleSet{stalls: true}, []func(*simSetup){withSlewedClocks, withKillTiming(250*ms, 50*ms, 200*ms)}},
	{"guardian stalls up to 1.5 s, K 0.5 s", "S + Kd <= K", wantUnsafe, 500, brokenRuleSet{stalls: true}, []func(*simSetup){withKillTiming(500*ms, 1500*ms, 200*ms)}},
	{"no ticket", "R25", wantSafe, 20, brokenRuleSet{noTicket: true}, nil},
	{"dead incarnation not marked", "R26", wantSafe, 20, brokenRuleSet{noDeadMark: true}, nil},
	{"grant ignores vacancy index", "R1", wantSafe, 20, brokenRuleSet{uncheckedGrant: true}, nil},
	{"old incarnation's epoch not released", "R31", wantSafe, 20, brokenRuleSet{keepStaleEpoch: true}, nil},
	{"lock: nothing", "", wantClean, 10, brokenRuleSet{}, []func(*simSetup){withLock}},
	{"lock: release on a closed connection", "R39", wantUnsafe, 100, brokenRuleSet{releaseOnClose: true}, []func(*simSetup){withLock}},
	{"lock: a restarted node releases", "R39", wantUnsafe, 100, brokenRuleSet{releaseOnRestart: true}, []func(*simSetup){withLock}},
	{"lock: release before the children have exited", "R39", wantUnsafe, 100, brokenRuleSet{releaseBeforeChildren: true}, []func(*simSetup){withLock}},
	{"lock: the node renews on its own", "R38", wantSlow, 100, brokenRuleSet{nodeRenews: true}, []func(*simSetup){withLock}},
	{"lock: the node confirms from its replica", "R38", wantUnsafe, 100, brokenRuleSet{confirmLocally: true}, []func(*simSetup){withLock}},
	{"lock: only guardian kills", "R13, guardian stopped up to 20 s", wantUnsafe, 300, brokenRuleSet{oneKiller: true}, []func(*simSetup){withLock}},
	{"lock: no wait after a recovery", "R28", wantUnsafe, 500, brokenRuleSet{noEraWait: true}, []func(*simSetup){withLock}},
	{"lock: client and guardian both stopped", "not covered", wantUnsafe, 100, brokenRuleSet{bothStop: true}, []func(*simSetup){withLock}},
}
