package legion

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/legion/lease"
)

var simTrace = flag.Bool("sim.trace", false, "log every simulation event")

// This deterministic discrete-event simulation runs the production holder and granter, the state machine of
// cachefsm/lord and the deadlines of package daemons. The control group, clocks, guardians and faults are modeled. The
// checker knows the true time. Each seed runs in one goroutine and always produces the same run.

const (
	simFaultPeriod = 60 * time.Second // faults are injected until this time
	simMaxDelay    = 40 * time.Second // maximum message delay
	simEnd         = simFaultPeriod + simMaxDelay + 10*time.Second
	simMaxElection = 2 * time.Second  // maximum duration of a raft election
	simSettleTime  = 25 * time.Second // the lord must not change later than this after the faults
)

// simSetup holds the parameters of one simulation run.
type simSetup struct {
	nodes      int // number of voters
	legions    int
	lock       bool          // clients contend for a lock, and the faults target them and their nodes
	maxLease   time.Duration // lock-max-lease; if set, clients request leases of different lengths
	restore    bool          // the log is restored from a backup that is older than maxLease
	lockStops  bool          // an operator runs `cohort locks stop` at random
	timing     lord.LeaseTiming
	raft       RaftTimeouts
	reap       time.Duration // maximum time from SIGKILL until a process is reaped
	slew       float64       // rate error beyond rho, applied to both the boot and the monotonic clock
	slow       bool          // messages and commits take up to half a second
	noFaults   bool          // healthy network and no random faults; the test injects its own
	slowUnlord time.Duration // unlord hooks may take this long, and often fail
	block      bool          // legion-on-stop-failure = block
	sickness   bool          // members turn healthy and unhealthy at random
	broken     brokenRuleSet
}

// simTiming returns the default lease timing with a short stop-grace, so that a run contains many handovers.
func simTiming() lord.LeaseTiming {
	n := lord.Defaults()
	n.StopGrace = 2 * time.Second
	return n
}

// faultySetup returns the setup of TestSimulation. The raft timeouts vary with the seed, and some seeds have two
// legions.
func faultySetup(seed uint64, nodes int) simSetup {
	t := time.Duration(300+70*(seed%6)) * time.Millisecond
	return simSetup{
		nodes: nodes, legions: 1 + int(seed%8)/7, timing: simTiming(), raft: RaftTimeouts{t, t, t}, reap: lord.Defaults().Reap,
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
	lockState      *simLegion // nil without a lock
	clients        []*simClient
	clientIDs      uint64
	partitions     [][]int // [from][to]: number of active faults that block this direction
	digest         uint64  // hash of all event times, to check determinism
	dirty          bool    // a node may have become lord since the last check
	healed         bool    // the fault period is over
	recovered      bool    // the log was recovered, which happens at most once per run
	violations     []violation
	onLordshipLost func(reason string) // called whenever a node stops being lord
}

// simLegion is the invariant checker's state for one legion, or for the lock.
type simLegion struct {
	name          string
	alive         []*simActivity
	epoch         uint64        // latest epoch granted
	recoveredAt   time.Duration // when the lord and its daemons were running again after the faults
	lateRenewalAt time.Duration // last time a renewal was applied after its sender had stopped renewing
	lordEpoch     uint64
	changes       int // lord changes after simSettleTime
}

// simActivity is a running process or a lasting hook effect that belongs to an epoch.
type simActivity struct {
	what  string
	index int // daemon number, or -1 for a hook
	epoch uint64
}

func (a *simActivity) hook() bool { return a.index < 0 }

// violation names an invariant that a simulation run broke and describes what happened.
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
	inject := s.injectFault

	if setup.lock {
		inject, s.lockState, s.clients = s.injectLockFault, &simLegion{name: "lock"}, make([]*simClient, setup.nodes+1)
		for slot := range s.clients {
			s.startClient(slot)
		}
		s.end += 2 * setup.maxLease
		if setup.restore {
			s.scheduleRestore()
		}

		if setup.lockStops {
			s.after(time.Second, s.stopLock)
		}
	}

	if !setup.noFaults {
		s.after(s.between(time.Second, 4*time.Second), inject)
		s.at(simFaultPeriod, s.heal)
	}
	if setup.sickness {
		s.after(time.Second, s.changeHealth)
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

// step runs the next event and reports whether there was one before the end of the run.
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

// delay returns a random message delay: usually milliseconds, rarely up to 40 s.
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

// deliver sends a message between two nodes, unless they are partitioned when it arrives. It occasionally duplicates
// the message.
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

// connected reports whether two nodes can reach each other in both directions.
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

// activityStarted registers a process or hook effect and checks that it overlaps with no other. The invariants are I2
// (no daemons of two epochs at once), I2s (no two copies of one daemon) and I2h (no hook activity during another
// epoch).
func (s *simulator) activityStarted(c *simLegion, life *simActivity) {
	for _, o := range c.alive {
		switch {
		case o.epoch == life.epoch && (o.index != life.index || life.hook()):
		case o.hook() || life.hook():
			s.violate("I2h", "%s of epoch %d starts while %s of epoch %d is active", life.what, life.epoch, o.what, o.epoch)
		case o.epoch == life.epoch:
			s.violate("I2s", "a second %s %d of epoch %d starts", life.what, life.index, life.epoch)
		default:
			s.violate("I2", "%s of epoch %d starts while %s of epoch %d is active", life.what, life.epoch, o.what, o.epoch)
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

// serving reports whether both daemons of an epoch are running.
func (s *simLegion) serving(epoch uint64) bool {
	n := 0
	for _, l := range s.alive {
		if l.epoch == epoch && !l.hook() {
			n++
		}
	}
	return n >= simDaemons
}

// checkSingleLord checks invariant I1, that at most one node is a valid lord, and records when the legion has
// recovered. A lease is extended only in a call to the holder, which sets dirty, so no violation can start between
// checks.
func (s *simulator) checkSingleLord() {
	s.dirty = false
	if s.lock {
		s.checkSingleHolder()
	}

	for i, c := range s.legionStates {
		var lord *simMember
		for _, n := range s.all {
			p := n.legions[i]
			if !n.up || p.holder.Phase() != lease.Lord || p.holder.Snapshot().ValidFor(n.readClock()) <= 0 {
				continue
			}
			if lord != nil {
				s.violate("I1", "%s and %s are valid lords, epochs %d and %d", lord.n.id, n.id, lord.holder.Epoch(), p.holder.Epoch())
			}
			lord = p
		}

		if s.healed && lord != nil {
			c.recordLord(s.now, lord.holder.Epoch())
		}
	}
}

// recordLord records the current lord's epoch after the fault period.
func (s *simLegion) recordLord(now time.Duration, epoch uint64) {
	if s.recoveredAt == 0 && s.serving(epoch) {
		s.recoveredAt = now
	}
	if s.lordEpoch != epoch {
		s.lordEpoch = epoch
		if now > simFaultPeriod+simSettleTime {
			s.changes++
		}
	}
}

// recoveryTime returns how long after the fault period every legion had a lord with running daemons again. With a lock,
// it is the time until a holder ran its command.
func (s *simulator) recoveryTime() (d time.Duration) {
	if s.lockState != nil {
		return s.lockState.recoveredAt - simFaultPeriod
	}
	for _, c := range s.legionStates {
		d = max(d, c.recoveredAt-simFaultPeriod)
	}
	return d
}

// checkLiveness checks the invariants at the end of a run: the lord and its daemons recovered in time (I7), the lord
// did not change afterwards (I6), and the best node is lord unless it was held down (I5).
func (s *simulator) checkLiveness() {
	limit := s.timing.ExpiryWait() + simMaxElection + time.Second + s.slowUnlord
	if s.lock {
		longest := s.timing
		longest.Lease = max(longest.Lease, s.maxLease)
		s.checkLockLiveness(limit - s.timing.ExpiryWait() + longest.ExpiryWait())
	}

	for i, c := range s.legionStates {
		switch from := max(simFaultPeriod, c.lateRenewalAt); {
		case c.recoveredAt == 0:
			s.violate("I7", "%s: no lord with daemons after the faults", c.name)
		case c.recoveredAt > from+limit:
			s.violate("I7", "%s: lord and daemons back at %v, want %v after %v at most", c.name, c.recoveredAt, limit, from)
		}

		if c.changes > 0 {
			s.violate("I6", "%s: %d lord changes after the settle time", c.name, c.changes)
		}

		for _, n := range s.all {
			p := n.legions[i]
			if best := s.expectedLord(i); p.holder.Snapshot() != nil && n != best && best.fsm.State(c.name).Standing.HoldDowns[best.id].Count == 0 {
				s.violate("I5", "%s: %s is lord at the end, want %s", c.name, n.id, best.id)
			}
		}

		if c.lordEpoch != 0 && !c.serving(c.lordEpoch) {
			s.violate("I7", "%s: epoch %d has no daemons at the end", c.name, c.lordEpoch)
		}
	}
}

// expectedLord returns the node with the highest default valor: the last node for legion 0, the first for legion 1.
func (s *simulator) expectedLord(legion int) *simNode {
	if legion == 0 {
		return s.all[len(s.all)-1]
	}
	return s.all[0]
}

// checkCommitted inspects each log entry when it is first applied. It checks invariant I3: epochs increase, even across
// a log recovery.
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
	case kindLock:
		s.checkLockCommand(cmd[1:], r)
	case kindRenew:
		if s.healed {
			s.recordLateRenewal(cmd)
		}
	}
}

// recordLateRenewal records a renewal that commits after its sender has stopped renewing. Such a renewal restarts the
// expiry wait.
func (s *simulator) recordLateRenewal(cmd []byte) {
	node, legion, epoch := parseRenew(cmd)
	for _, n := range s.all {
		for i, c := range s.legionStates {
			if h := n.legions[i].holder; n.id == node && c.name == legion && (h.Epoch() != epoch || !h.Renewing()) {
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

// Command kinds of package lord, found in the second byte of a command.
const (
	kindGrant    = 1
	kindRenew    = 2
	kindHandover = 3
	kindRevoke   = 4
	kindRelease  = 5
	kindExpire   = 6
	kindLock     = 48 // followed by the kind of a command for a lock

	kindRenewLock  = 51
	kindFinishLock = 52
)

// commandLegion returns the legion name in any command except Renew.
func commandLegion(cmd []byte) string {
	r := op.NewReader(cmd[2:])
	return string(r.Bytes())
}

func parseRenew(cmd []byte) (node, legion string, epoch uint64) {
	r := op.NewReader(cmd[2:])
	node = string(r.Bytes())
	r.Uvarint()
	r.Uvarint()
	legion = string(r.Bytes())
	return node, legion, r.Uvarint()
}
