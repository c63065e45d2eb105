package legion

import (
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/clock"
)

// breakage takes one rule away, or goes beyond what is promised, to see that the checker notices.
type breakage struct {
	lordOnSight    bool // R7: the grant alone makes the lord
	newestCounts   bool // R8: an answer counts for the newest request
	sameBoot       bool // R2: a restarted main goes on as the same boot
	noSweep        bool // R30: a restarted main leaves what it finds
	ownNumbers     bool // R4: the holder goes by its own ini
	ticketEach     bool // R17: each daemon's end sends the ticket
	hookInMain     bool // R12: what a lord hook does outlives main
	oneKiller      bool // R13: only the guardian kills
	expireAnything bool // R3d: no look at the renewal
	epochFree      bool // R3c: a node's Release ends whatever epoch it has
	shortWait      bool // W: the granter waits for L/2
	oneClock       bool // R5: no look at the raw clock
	silentEnd      bool // R20: main does not hear of the guardian's end
	anyTicket      bool // R24: the ticket is sent whoever ends the epoch
	noEra          bool // R28: a recovered log begins no era
	seqAnew        bool // R29: another program of the boot counts its renewals anew

	// Beyond the promise.
	bothStop     bool // main and guardian are stopped together
	killStopped  bool // main may be killed while its guardian is stopped
	bothKilled   bool // main and guardian are killed together
	freeze       bool // all of the machine stands still
	freezeClocks bool // and its clocks do too
	stalls       bool // guardians stall all the time, for as long as is allowed

	// Only slower.
	noTicket  bool // R25
	noDead    bool // R26: the dead boot is not marked
	anyVacant bool // R1: no look at which vacancy it was
	oldBoots  bool // R31: an older boot's epoch has to run out
}

// bend changes a command on its way into the log.
func (b *breakage) bend(all []*simNode, t *lord.Table, cmd []byte) []byte {
	if *b == (breakage{}) || cmd[1] == kindRenew {
		return cmd
	}
	r := op.Read(cmd[2:])
	name := string(r.Bytes())
	s := t.State(name)
	switch kind := cmd[1]; {
	case kind == kindExpire && b.expireAnything:
		if epoch, seen := r.Uvarint(), r.Uvarint(); epoch == s.Epoch && seen != s.RenewIndex {
			for _, n := range all {
				if n.id == s.Holder {
					n.lateUntil = n.s.now + 2*time.Second // it gets its answer before it sees the entry
				}
			}
		}
		return lord.Expire(name, s.Epoch, s.RenewIndex)
	case kind == kindGrant && b.anyVacant:
		node, boot := string(r.Bytes()), r.Uvarint()
		return lord.Grant(name, node, boot, s.VacIndex, simNumbers())
	case kind == kindRelease:
		epoch, boot, reason := r.Uvarint(), r.Uvarint(), lord.Reason(r.Byte())
		if b.epochFree && uint32(boot) == uint32(s.Boot) {
			epoch, boot = s.Epoch, s.Boot
		}
		if b.noDead && reason == lord.Dead {
			reason = lord.Lost
		}
		return lord.Release(name, epoch, boot, reason)
	}
	return cmd
}

// answered is the way back of a renewal's answer. The one that could do harm comes late, to a node that is not heard any
// more.
func (b *breakage) answered(n *simNode, do func()) {
	s := n.s
	if !b.newestCounts || s.healed || !s.oneIn(20) {
		do()
		return
	}
	for _, m := range s.all {
		s.cut(n, m)
	}
	s.after(s.between(time.Second, 4*time.Second), func() { n.onMain(do) })
}

// seen is what the holder sees of the table.
func (b *breakage) seen(s lord.State) lord.State {
	if b.ownNumbers {
		s.Numbers.Lease = 10 * time.Second
	}
	return s
}

// counted is what the granter sees of it.
func (b *breakage) counted(s lord.State) lord.State {
	if b.shortWait {
		s.Numbers.Lease /= 2
	}
	return s
}

// stepped follows each step of the holder.
func (b *breakage) stepped(p *simSeat, now clock.Reading) {
	if h := p.holder; b.lordOnSight && h.phase == accepting && h.confirmed == 0 {
		p.act(h.answer(now, h.epoch, h.seq, op.OK))
	}
}

// more is a fault beside the usual ones.
func (b *breakage) more(s *sim, n *simNode) {
	if (b.freeze || b.freezeClocks) && s.oneIn(3) {
		n.freeze(s.between(time.Second, 20*time.Second), !b.freezeClocks)
	}
	if b.seqAnew {
		n.upgrade(s.between(50*time.Millisecond, 2*time.Second))
	}
	for i := range 8 {
		if b.stalls {
			s.after(time.Duration(i)*400*time.Millisecond, func() { n.seats[0].stall(s.numbers.Stall) })
		}
	}
}

// slewed makes the clocks that are corrected run wrong by a twelfth, as chrony may have them do.
func slewed(s *simSetup) { s.slew = 0.083 }

// slow makes each message and each commit slow, so that offers are taken in the last moment.
func slow(s *simSetup) { s.slow, s.numbers.Offer = true, 300*ms }

// tight is less time from the kill to the end of the lease.
func tight(kill, stall, reap time.Duration) func(*simSetup) {
	return func(s *simSetup) {
		s.numbers.Kill, s.numbers.Stall, s.numbers.Reap, s.reap = kill, stall, reap, reap
	}
}

// wanted is what a row of brokenRules must come to.
type wanted uint8

const (
	caught wanted = iota // one of I1 to I3
	slower               // something else: a lord too late, none, or without daemons
	rare                 // one of I1 to I3, in too few runs to wait for
	safe                 // slower perhaps, but none of I1 to I3
	clean                // no violation at all
)

const ms = time.Millisecond

var brokenRules = []struct {
	name   string
	rule   string
	want   wanted
	seeds  int // to look at most until it is caught, or all of them
	broken breakage
	setup  []func(*simSetup)
}{
	{"nothing", "", clean, 20, breakage{}, nil},
	{"ticket for each daemon", "R17", caught, 100, breakage{ticketEach: true}, nil},
	{"hooks in main", "R12", caught, 100, breakage{hookInMain: true}, nil},
	{"release of any epoch", "R3", caught, 100, breakage{epochFree: true}, nil},
	{"boot not bound", "R2", caught, 300, breakage{sameBoot: true}, nil},
	{"boot not bound and no sweep", "R2, R30", caught, 100, breakage{sameBoot: true, noSweep: true}, nil},
	{"renewals counted anew", "R29, upgrades all the time", caught, 300, breakage{seqAnew: true}, nil},
	{"lease from its own ini", "R4", caught, 100, breakage{ownNumbers: true}, nil},
	{"answer counts for the newest", "R8", caught, 300, breakage{newestCounts: true}, nil},
	{"expire without the renewal", "R3", caught, 500, breakage{expireAnything: true}, []func(*simSetup){slow}},
	{"nothing, slow messages", "", safe, 20, breakage{}, []func(*simSetup){slow}},
	{"lord on sight of the grant", "R7", caught, 500, breakage{lordOnSight: true}, nil},
	{"granter waits half", "W", caught, 100, breakage{shortWait: true}, nil},
	{"one killer", "R13, guardian stopped up to 20 s", caught, 300, breakage{oneKiller: true}, nil},
	{"no sweep", "R30, main killed while its guardian is stopped", caught, 300, breakage{noSweep: true, killStopped: true}, nil},
	{"guardian's end not heard", "R20", slower, 100, breakage{silentEnd: true}, nil},
	{"ticket whoever ends the epoch", "R24", slower, 100, breakage{anyTicket: true}, nil},
	{"no era after a recovery", "R28", caught, 100, breakage{noEra: true}, nil},
	{"main and guardian both stopped", "not covered", caught, 100, breakage{bothStop: true}, nil},
	{"main and guardian both killed", "not covered, no pid namespace", caught, 100, breakage{bothKilled: true}, nil},
	{"machine stands still", "not covered", caught, 100, breakage{freeze: true}, nil},
	{"machine and its clocks stand still", "not covered", caught, 100, breakage{freezeClocks: true}, nil},
	{"kill takes 10 s", "not covered", caught, 100, breakage{}, []func(*simSetup){func(s *simSetup) { s.reap = 10 * time.Second }}},
	{"clocks off by 8.3 %", "R5, one clock, K 1 s", clean, 20, breakage{oneClock: true, stalls: true}, []func(*simSetup){slewed}},
	{"the same, K 0.5 s", "", rare, 0, breakage{oneClock: true, stalls: true}, []func(*simSetup){slewed, tight(500*ms, 300*ms, 200*ms)}},
	{"the same, K 0.25 s", "", caught, 500, breakage{oneClock: true, stalls: true}, []func(*simSetup){slewed, tight(250*ms, 50*ms, 200*ms)}},
	{"the same, K 0.25 s, both clocks", "R5 kept", safe, 20, breakage{stalls: true}, []func(*simSetup){slewed, tight(250*ms, 50*ms, 200*ms)}},
	{"guardian stalls up to 1.5 s, K 0.5 s", "S + Kd <= K", caught, 500, breakage{stalls: true}, []func(*simSetup){tight(500*ms, 1500*ms, 200*ms)}},
	{"no ticket", "R25", safe, 20, breakage{noTicket: true}, nil},
	{"dead boot not marked", "R26", safe, 20, breakage{noDead: true}, nil},
	{"grant of any vacancy", "R1", safe, 20, breakage{anyVacant: true}, nil},
	{"older boot's epoch not released", "R31", safe, 20, breakage{oldBoots: true}, nil},
}
