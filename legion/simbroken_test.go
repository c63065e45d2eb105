package legion

import (
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/clock"
)

// brokenRuleSet takes one rule away, or goes beyond what is promised, to see that the checker notices.
type brokenRuleSet struct {
	lordOnGrant         bool // R7: the grant alone makes the lord
	replyConfirmsNewest bool // R8: an answer counts for the newest request
	reuseIncarnation    bool // R2: a restarted main goes on as the same boot
	noSweep             bool // R30: a restarted main leaves what it finds
	localTiming         bool // R4: the holder goes by its own ini
	ticketPerDaemon     bool // R17: each daemon's end sends the ticket
	hookInMain          bool // R12: what a lord hook does outlives main
	oneKiller           bool // R13: only the guardian kills
	uncheckedExpire     bool // R3d: no look at the renewal
	uncheckedRelease    bool // R3c: a node's Release ends whatever epoch it has
	shortWait           bool // W: the granter waits for L/2
	oneClock            bool // R5: no look at the raw clock
	ignoreGuardianExit  bool // R20: main does not hear of the guardian's end
	alwaysSendTicket    bool // R24: the ticket is sent whoever ends the epoch
	noEra               bool // R28: a recovered log begins no era
	resetRenewSeq       bool // R29: another program of the boot counts its renewals anew

	// Beyond the promise.
	bothStop     bool // main and guardian are stopped together
	killStopped  bool // main may be killed while its guardian is stopped
	bothKilled   bool // main and guardian are killed together
	freeze       bool // all of the machine stands still
	freezeClocks bool // and its clocks do too
	stalls       bool // guardians stall all the time, for as long as is allowed

	// Only slower.
	noTicket       bool // R25
	noDeadMark     bool // R26: the dead boot is not marked
	uncheckedGrant bool // R1: no look at which vacancy it was
	keepStaleEpoch bool // R31: an older boot's epoch has to run out
}

// rewriteCommand changes a command on its way into the log.
func (b *brokenRuleSet) rewriteCommand(all []*simNode, t *lord.Table, cmd []byte) []byte {
	if *b == (brokenRuleSet{}) || cmd[1] == kindRenew {
		return cmd
	}
	r := op.Read(cmd[2:])
	name := string(r.Bytes())
	s := t.State(name)
	switch kind := cmd[1]; {
	case kind == kindExpire && b.uncheckedExpire:
		if epoch, seen := r.Uvarint(), r.Uvarint(); epoch == s.Epoch && seen != s.RenewIndex {
			for _, n := range all {
				if n.id == s.Holder {
					n.lateUntil = n.s.now + 2*time.Second // it gets its answer before it sees the entry
				}
			}
		}
		return lord.Expire(name, s.Epoch, s.RenewIndex)
	case kind == kindGrant && b.uncheckedGrant:
		node, incarnation := string(r.Bytes()), r.Uvarint()
		return lord.Grant(name, node, incarnation, s.VacIndex, simTiming())
	case kind == kindRelease:
		epoch, incarnation, reason := r.Uvarint(), r.Uvarint(), lord.Reason(r.Byte())
		if b.uncheckedRelease && uint32(incarnation) == uint32(s.Boot) {
			epoch, incarnation = s.Epoch, s.Boot
		}
		if b.noDeadMark && reason == lord.Dead {
			reason = lord.Lost
		}
		return lord.Release(name, epoch, incarnation, reason)
	}
	return cmd
}

// deliverReply is the way back of a renewal's answer. The one that could do harm comes late, to a node that is not heard any
// more.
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

// holderState is what the holder sees of the table.
func (b *brokenRuleSet) holderState(s lord.State) lord.State {
	if b.localTiming {
		s.Numbers.Lease = 10 * time.Second
	}
	return s
}

// granterState is what the granter sees of it.
func (b *brokenRuleSet) granterState(s lord.State) lord.State {
	if b.shortWait {
		s.Numbers.Lease /= 2
	}
	return s
}

// afterHolderStep follows each step of the holder.
func (b *brokenRuleSet) afterHolderStep(p *simMember, now clock.Reading) {
	if h := p.holder; b.lordOnGrant && h.phase == phaseAccepting && h.confirmed == 0 {
		p.executeActions(h.onRenewalReply(now, h.epoch, h.seq, op.OK))
	}
}

// injectExtraFaults is a fault beside the usual ones.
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

// withSlewedClocks makes the clocks that are corrected run wrong by a twelfth, as chrony may have them do.
func withSlewedClocks(s *simSetup) { s.slew = 0.083 }

// withSlowNetwork makes each message and each commit slow, so that offers are taken in the last moment.
func withSlowNetwork(s *simSetup) { s.slow, s.timing.Offer = true, 300*ms }

// withKillTiming is less time from the kill to the end of the lease.
func withKillTiming(kill, stall, reap time.Duration) func(*simSetup) {
	return func(s *simSetup) {
		s.timing.Kill, s.timing.Stall, s.timing.Reap, s.reap = kill, stall, reap, reap
	}
}

// expectation is what a row of brokenRules must come to.
type expectation uint8

const (
	wantUnsafe       expectation = iota // one of I1 to I3
	wantSlow                            // something else: a lord too late, none, or without daemons
	wantRarelyUnsafe                    // one of I1 to I3, in too few runs to wait for
	wantSafe                            // slower perhaps, but none of I1 to I3
	wantClean                           // no violation at all
)

const ms = time.Millisecond

var brokenRules = []struct {
	name   string
	rule   string
	want   expectation
	seeds  int // to look at most until it is caught, or all of them
	broken brokenRuleSet
	setup  []func(*simSetup)
}{
	{"nothing", "", wantClean, 20, brokenRuleSet{}, nil},
	{"ticket for each daemon", "R17", wantUnsafe, 100, brokenRuleSet{ticketPerDaemon: true}, nil},
	{"hooks in main", "R12", wantUnsafe, 100, brokenRuleSet{hookInMain: true}, nil},
	{"release of any epoch", "R3", wantUnsafe, 100, brokenRuleSet{uncheckedRelease: true}, nil},
	{"boot not bound", "R2", wantUnsafe, 300, brokenRuleSet{reuseIncarnation: true}, nil},
	{"boot not bound and no sweep", "R2, R30", wantUnsafe, 100, brokenRuleSet{reuseIncarnation: true, noSweep: true}, nil},
	{"renewals counted anew", "R29, upgrades all the time", wantUnsafe, 300, brokenRuleSet{resetRenewSeq: true}, nil},
	{"lease from its own ini", "R4", wantUnsafe, 100, brokenRuleSet{localTiming: true}, nil},
	{"answer counts for the newest", "R8", wantUnsafe, 300, brokenRuleSet{replyConfirmsNewest: true}, nil},
	{"expire without the renewal", "R3", wantUnsafe, 500, brokenRuleSet{uncheckedExpire: true}, []func(*simSetup){withSlowNetwork}},
	{"nothing, slow messages", "", wantSafe, 20, brokenRuleSet{}, []func(*simSetup){withSlowNetwork}},
	{"lord on sight of the grant", "R7", wantUnsafe, 500, brokenRuleSet{lordOnGrant: true}, nil},
	{"granter waits half", "W", wantUnsafe, 100, brokenRuleSet{shortWait: true}, nil},
	{"one killer", "R13, guardian stopped up to 20 s", wantUnsafe, 300, brokenRuleSet{oneKiller: true}, nil},
	{"no sweep", "R30, main killed while its guardian is stopped", wantUnsafe, 300, brokenRuleSet{noSweep: true, killStopped: true}, nil},
	{"guardian's end not heard", "R20", wantSlow, 100, brokenRuleSet{ignoreGuardianExit: true}, nil},
	{"ticket whoever ends the epoch", "R24", wantSlow, 100, brokenRuleSet{alwaysSendTicket: true}, nil},
	{"no era after a recovery", "R28", wantUnsafe, 100, brokenRuleSet{noEra: true}, nil},
	{"main and guardian both stopped", "not covered", wantUnsafe, 100, brokenRuleSet{bothStop: true}, nil},
	{"main and guardian both killed", "not covered, no pid namespace", wantUnsafe, 100, brokenRuleSet{bothKilled: true}, nil},
	{"machine stands still", "not covered", wantUnsafe, 100, brokenRuleSet{freeze: true}, nil},
	{"machine and its clocks stand still", "not covered", wantUnsafe, 100, brokenRuleSet{freezeClocks: true}, nil},
	{"kill takes 10 s", "not covered", wantUnsafe, 100, brokenRuleSet{}, []func(*simSetup){func(s *simSetup) { s.reap = 10 * time.Second }}},
	{"clocks off by 8.3 %", "R5, one clock, K 1 s", wantClean, 20, brokenRuleSet{oneClock: true, stalls: true}, []func(*simSetup){withSlewedClocks}},
	{"the same, K 0.5 s", "", wantRarelyUnsafe, 0, brokenRuleSet{oneClock: true, stalls: true}, []func(*simSetup){withSlewedClocks, withKillTiming(500*ms, 300*ms, 200*ms)}},
	{"the same, K 0.25 s", "", wantUnsafe, 500, brokenRuleSet{oneClock: true, stalls: true}, []func(*simSetup){withSlewedClocks, withKillTiming(250*ms, 50*ms, 200*ms)}},
	{"the same, K 0.25 s, both clocks", "R5 kept", wantSafe, 20, brokenRuleSet{stalls: true}, []func(*simSetup){withSlewedClocks, withKillTiming(250*ms, 50*ms, 200*ms)}},
	{"guardian stalls up to 1.5 s, K 0.5 s", "S + Kd <= K", wantUnsafe, 500, brokenRuleSet{stalls: true}, []func(*simSetup){withKillTiming(500*ms, 1500*ms, 200*ms)}},
	{"no ticket", "R25", wantSafe, 20, brokenRuleSet{noTicket: true}, nil},
	{"dead boot not marked", "R26", wantSafe, 20, brokenRuleSet{noDeadMark: true}, nil},
	{"grant of any vacancy", "R1", wantSafe, 20, brokenRuleSet{uncheckedGrant: true}, nil},
	{"older boot's epoch not released", "R31", wantSafe, 20, brokenRuleSet{keepStaleEpoch: true}, nil},
}
