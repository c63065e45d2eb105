package legion

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
)

var simTrace = flag.Bool("sim.trace", false, "print what happens")

// The simulation runs this package's own holder and granter, the table of cachefsm/lord and the deadlines of package
// daemons over a model of the control group, of clocks, of guardians and of all that may go wrong, and it knows the true
// time. It is one goroutine a seed, and the same seed gives the same run.

const (
	simFaultPeriod = 60 * time.Second // faults until then
	simMaxDelay    = 40 * time.Second // longest way of a message
	simEnd         = simFaultPeriod + simMaxDelay + 10*time.Second
	simMaxElection = 2 * time.Second  // longest election
	simSettleTime  = 25 * time.Second // after the faults no lord change is to be seen any more
)

// simSetup is what a run is of.
type simSetup struct {
	nodes    int // voters
	legions  int
	timing   lord.Numbers
	raft     Raft
	reap     time.Duration // most time from SIGKILL to reaped
	slew     float64       // most that the boot and the monotonic clock are off beyond rho, together
	slow     bool          // messages and commits take up to half a second
	noFaults bool          // no faults but those that the run's owner makes, and a network in good health
	broken   brokenRuleSet
}

// simTiming are the defaults, with a stop-grace that lets many handovers happen.
func simTiming() lord.Numbers {
	n := lord.Defaults()
	n.StopGrace = 2 * time.Second
	return n
}

// faultySetup is the setup that TestSimulation runs: some seeds have two legions, and raft's times differ.
func faultySetup(seed uint64, nodes int) simSetup {
	t := time.Duration(300+70*(seed%6)) * time.Millisecond
	return simSetup{
		nodes: nodes, legions: 1 + int(seed%8)/7, timing: simTiming(), raft: Raft{t, t, t}, reap: lord.Defaults().Reap,
	}
}

type simulator struct {
	simSetup
	t              testing.TB
	r              *rand.Rand
	now            time.Duration
	end            time.Duration
	queue          simQueue
	log            simLog
	all            []*simNode
	legionStates   []*simLegion
	partitions     [][]int // [from][to]: how many faults cut this way now
	digest         uint64  // of the whole run
	dirty          bool    // somebody may have become lord
	healed         bool    // the faults are over
	recovered      bool    // the log was recovered, which happens once in a run at most
	violations     []violation
	onLordshipLost func(reason string) // told of each lordship that ends
}

// simLegion is what the checker knows of a legion.
type simLegion struct {
	name          string
	alive         []*simActivity
	epoch         uint64        // granted last
	recoveredAt   time.Duration // lord and daemons back after the faults
	lateRenewalAt time.Duration // the last renewal that was applied after its sender had stopped
	lordEpoch     uint64
	changes       int // of the lord in the quiet time
}

// simActivity is a process or an effect that belongs to an epoch.
type simActivity struct {
	what  string
	index int // of a daemon; -1 for what hooks do
	epoch uint64
}

func (l *simActivity) hook() bool { return l.index < 0 }

// violation is a broken promise: one of the invariants, and what happened.
type violation struct{ rule, text string }

func (v violation) String() string { return v.rule + " " + v.text }

func newSim(t testing.TB, seed uint64, setup simSetup) *simulator {
	s := &simulator{simSetup: setup, t: t, r: rand.New(rand.NewPCG(seed, 7)), end: simEnd}
	s.queue.s = s
	s.log.s = s
	for i := range setup.legions {
		s.legionStates = append(s.legionStates, &simLegion{name: []string{"blue", "red"}[i]})
	}
	for i := range setup.nodes {
		s.partitions = append(s.partitions, make([]int, setup.nodes))
		s.all = append(s.all, newSimNode(s, i))
	}
	for _, n := range s.all {
		n.boot(s.between(0, 300*time.Millisecond))
	}
	if !setup.noFaults {
		s.after(s.between(time.Second, 4*time.Second), s.injectFault)
		s.at(simFaultPeriod, s.heal)
	}
	return s
}

func (s *simulator) at(when time.Duration, do func()) { s.queue.push(max(when, s.now), do) }

func (s *simulator) after(d time.Duration, do func()) { s.queue.push(s.now+max(d, 0), do) }

func (s *simulator) between(a, b time.Duration) time.Duration {
	return a + time.Duration(s.r.Int64N(int64(max(b-a, 0))+1))
}

func (s *simulator) oneIn(n int) bool { return s.r.IntN(n) == 0 }

func (s *simulator) run() {
	for s.step() {
	}
	if !s.noFaults {
		s.checkLiveness()
	}
}

// step runs the next event.
func (s *simulator) step() bool {
	if len(s.queue.heap) == 0 || s.queue.heap[0].at > s.end {
		return false
	}
	e := s.queue.pop()
	s.now = e.at
	s.digest = (s.digest ^ uint64(e.at)) * 0x100000001b3
	e.do()
	if s.dirty || s.healed {
		s.checkSingleLord()
	}
	return true
}

// delay is a message's way: short mostly, up to 40 s rarely.
func (s *simulator) delay() time.Duration {
	if s.slow {
		return s.between(50*time.Millisecond, 400*time.Millisecond)
	}
	switch k := s.r.IntN(100); {
	case s.noFaults || k > 3:
		return s.between(500*time.Microsecond, 10*time.Millisecond)
	case k > 0:
		return s.between(100*time.Millisecond, 3*time.Second)
	}
	return s.between(time.Second, simMaxDelay)
}

// deliver brings a message from one node to another, unless the way is cut; now and then twice.
func (s *simulator) deliver(from, to *simNode, do func()) {
	arrive := func() {
		if s.reachable(from, to) {
			do()
		}
	}
	s.after(s.delay(), arrive)
	switch {
	case s.noFaults || !s.oneIn(33):
	case s.oneIn(2):
		s.after(s.delay(), arrive)
	default:
		s.after(s.between(0, simMaxDelay), arrive)
	}
}

func (s *simulator) reachable(from, to *simNode) bool { return s.partitions[from.n][to.n] == 0 }

// connected says whether two nodes can talk.
func (s *simulator) connected(a, b *simNode) bool { return s.reachable(a, b) && s.reachable(b, a) }

func (s *simulator) tracef(format string, args ...any) {
	if *simTrace {
		s.t.Logf("%9.3f "+format, append([]any{s.now.Seconds()}, args...)...)
	}
}

func (s *simulator) violate(rule, format string, args ...any) {
	v := violation{rule, fmt.Sprintf("at %.3f s: ", s.now.Seconds()) + fmt.Sprintf(format, args...)}
	s.tracef("VIOLATION %v", v)
	if len(s.violations) < 20 {
		s.violations = append(s.violations, v)
	}
}

// activityStarted and gone keep the life spans of all that acts for an epoch. I2: spans of two epochs do not meet; I2s: neither do
// those of two copies of one daemon; I2h: the same for what hooks do.
func (s *simulator) activityStarted(c *simLegion, life *simActivity) {
	for _, o := range c.alive {
		switch {
		case o.epoch == life.epoch && (o.index != life.index || life.hook()):
		case o.hook() || life.hook():
			s.violate("I2h", "%s of epoch %d begins while %s of epoch %d lives", life.what, life.epoch, o.what, o.epoch)
		case o.epoch == life.epoch:
			s.violate("I2s", "a second %s %d of epoch %d begins", life.what, life.index, life.epoch)
		default:
			s.violate("I2", "%s of epoch %d begins while %s of epoch %d lives", life.what, life.epoch, o.what, o.epoch)
		}
	}
	c.alive = append(c.alive, life)
}

func (s *simulator) activityEnded(c *simLegion, life *simActivity) {
	for i, o := range c.alive {
		if o == life {
			c.alive = append(c.alive[:i], c.alive[i+1:]...)
			return
		}
	}
}

// serving says whether both daemons of an epoch run.
func (c *simLegion) serving(epoch uint64) bool {
	n := 0
	for _, l := range c.alive {
		if l.epoch == epoch && !l.hook() {
			n++
		}
	}
	return n >= simDaemons
}

// checkSingleLord is I1, and notes when the lord is back. A lease only ever gains time in a call of the holder, and then dirty is
// set: nothing is missed by not looking in between.
func (s *simulator) checkSingleLord() {
	s.dirty = false
	for i, c := range s.legionStates {
		var lord *simMember
		for _, n := range s.all {
			p := n.legions[i]
			if !n.up || p.holder.phase != phaseLord || p.holder.lease().validFor(n.readClock()) <= 0 {
				continue
			}
			if lord != nil {
				s.violate("I1", "%s and %s are valid lords, epochs %d and %d", lord.n.id, n.id, lord.holder.epoch, p.holder.epoch)
			}
			lord = p
		}
		if s.healed && lord != nil {
			c.recordLord(s.now, lord.holder.epoch)
		}
	}
}

// recordLord takes note of who rules when the faults are over.
func (c *simLegion) recordLord(now time.Duration, epoch uint64) {
	if c.recoveredAt == 0 && c.serving(epoch) {
		c.recoveredAt = now
	}
	if c.lordEpoch != epoch {
		c.lordEpoch = epoch
		if now > simFaultPeriod+simSettleTime {
			c.changes++
		}
	}
}

// recoveryTime is how long after the faults every legion had its lord and daemons again.
func (s *simulator) recoveryTime() (d time.Duration) {
	for _, c := range s.legionStates {
		d = max(d, c.recoveredAt-simFaultPeriod)
	}
	return d
}

// checkLiveness looks at what should be true at the end: I7 the lord and its daemons were back in time, I6 nothing changed since,
// I5 the best node rules.
func (s *simulator) checkLiveness() {
	limit := s.timing.Wait() + simMaxElection + time.Second
	for i, c := range s.legionStates {
		switch from := max(simFaultPeriod, c.lateRenewalAt); {
		case c.recoveredAt == 0:
			s.violate("I7", "%s: no lord with daemons after the faults", c.name)
		case c.recoveredAt > from+limit:
			s.violate("I7", "%s: lord and daemons back at %v, want %v after %v at most", c.name, c.recoveredAt, limit, from)
		}
		if c.changes > 0 {
			s.violate("I6", "%s: %d lord changes in the quiet time", c.name, c.changes)
		}
		for _, n := range s.all {
			p := n.legions[i]
			if best := s.expectedLord(i); p.holder.lease() != nil && n != best {
				s.violate("I5", "%s: %s rules at the end, want %s", c.name, n.id, best.id)
			}
		}
		if c.lordEpoch != 0 && !c.serving(c.lordEpoch) {
			s.violate("I7", "%s: epoch %d has no daemons at the end", c.name, c.lordEpoch)
		}
	}
}

// expectedLord is who should rule a legion in the end: the last node one of them, the first the other.
func (s *simulator) expectedLord(legion int) *simNode {
	if legion == 0 {
		return s.all[len(s.all)-1]
	}
	return s.all[0]
}

// checkCommitted looks at each entry when it is applied for the first time. I3: epochs grow, also over a recovered log.
func (s *simulator) checkCommitted(index int, cmd []byte, r op.Result) {
	if index <= s.log.checked || r.Code != op.OK {
		return
	}
	s.log.checked = index
	switch cmd[1] {
	case kindGrant:
		c := s.legionState(commandLegion(cmd))
		if uint64(r.Num) <= c.epoch {
			s.violate("I3", "%s: epoch %d is granted after %d", c.name, r.Num, c.epoch)
		}
		c.epoch = uint64(r.Num)
	case kindRenew:
		if s.healed {
			s.recordLateRenewal(cmd)
		}
	}
}

// recordLateRenewal takes note of a renewal that arrives when its sender has long stopped: the wait begins anew with it.
func (s *simulator) recordLateRenewal(cmd []byte) {
	node, legion, epoch := parseRenew(cmd)
	for _, n := range s.all {
		for i, c := range s.legionStates {
			if h := n.legions[i].holder; n.id == node && c.name == legion && (h.epoch != epoch || !h.renewing) {
				c.lateRenewalAt = s.now
			}
		}
	}
}

func (s *simulator) legionState(legion string) *simLegion {
	for _, c := range s.legionStates {
		if c.name == legion {
			return c
		}
	}
	panic("no legion " + legion)
}

// Second bytes of commands.
const (
	kindGrant    = 1
	kindRenew    = 2
	kindHandover = 3
	kindRevoke   = 4
	kindRelease  = 5
	kindExpire   = 6
)

// commandLegion is the legion of any command but a Renew.
func commandLegion(cmd []byte) string {
	r := op.Read(cmd[2:])
	return string(r.Bytes())
}

func parseRenew(cmd []byte) (node, legion string, epoch uint64) {
	r := op.Read(cmd[2:])
	node = string(r.Bytes())
	r.Uvarint()
	r.Uvarint()
	legion = string(r.Bytes())
	return node, legion, r.Uvarint()
}
