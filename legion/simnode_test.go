package legion

import (
	"bytes"
	"fmt"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

// simNode models one machine and its main process. Its guardians are modeled separately.
type simNode struct {
	s       *simulator
	n       int
	id      string
	clock   simClock
	rates   [3]float64
	legions []*simMember

	relay         *simRelay // nil without a lock
	hold          simHold
	lockGuardians []*simLockGuardian

	up                       bool
	booting, sweeping        bool
	upgrading                bool // the main process is executing a new binary
	shuttingDown, handingOff bool
	draining                 bool
	drainingSince            time.Duration
	hookFails                bool
	undoFails                bool
	pausedUntil              time.Duration
	frozenUntil              time.Duration // the whole machine is frozen until then
	crashes                  int           // number of machine crashes
	counter                  uint64
	incarnation              uint64
	generation               int // incremented at each start and exit of the main process
	deferred                 []func()
	pipeBuffer               []func() // messages from guardians that arrive during an upgrade

	fsm           *lord.StateMachine
	applied       int
	logGeneration int // the simLog.generation that applied refers to
	lateUntil     time.Duration
	catchUpFn     func() // method value of catchUp, allocated once
	voter         simVoter
	batcher       simBatcher
}

func newSimNode(s *simulator, i int) *simNode {
	n := &simNode{s: s, n: i, id: fmt.Sprintf("%c", 'a'+i)}
	n.catchUpFn = n.catchUp
	for i := range n.rates {
		n.rates[i] = []float64{0.99, 1, 1.01, 0.995, 1.005}[s.r.IntN(5)]
	}

	if k := float64(s.r.IntN(3) - 1); s.slew > 0 {
		n.rates[0], n.rates[1] = n.rates[0]+k*s.slew, n.rates[1]+k*s.slew
	}
	n.clock = simClock{base: clock.Reading{Boot: time.Hour, Mono: time.Hour, Raw: time.Hour}}
	n.clock.setRates(0, n.rates[0], n.rates[1], n.rates[2])
	n.voter.electionTimer = newSimTimer(s, func() { n.onMain(n.checkElectionTimeout) })
	for _, c := range s.legionStates {
		n.legions = append(n.legions, newSimMember(n, c))
	}

	if s.lock {
		n.relay = newSimRelay(n)
	}
	return n
}

func (n *simNode) readClock() clock.Reading {
	r := n.clock.read(n.s.now)
	if n.s.broken.oneClock {
		return clock.Reading{Boot: r.Boot, Mono: r.Mono, Raw: r.Boot}
	}
	return r
}

func (n *simNode) running() bool { return n.up && n.s.now >= n.pausedUntil }

// onMain runs do in the current main process. It is deferred while the process is paused, and dropped if the process
// dies first.
func (n *simNode) onMain(do func()) {
	switch {
	case !n.up:
	case n.running() && len(n.deferred) == 0:
		do()
	default:
		n.deferred = append(n.deferred, do)
	}
}

// whenUnfrozen runs do as soon as the machine is not frozen, whatever the state of the main process.
func (n *simNode) whenUnfrozen(do func()) {
	if n.s.now < n.frozenUntil {
		n.s.at(n.frozenUntil, func() { n.whenUnfrozen(do) })
		return
	}
	do()
}

// resume runs, in order, the events that were deferred while the main process was paused.
func (n *simNode) resume() {
	for n.running() && len(n.deferred) > 0 {
		do := n.deferred[0]
		n.deferred = n.deferred[1:]
		do()
	}
}

// isLord reports whether this node is lord of any legion.
func (n *simNode) isLord() bool {
	for _, p := range n.legions {
		if p.holder != nil && p.holder.Phase() == lease.Lord {
			return true
		}
	}
	return false
}

// boot starts the main process after a delay. The process first sweeps leftover guardians.
func (n *simNode) boot(wait time.Duration) {
	n.booting, n.sweeping = true, false
	life := n.generation
	n.s.after(wait, func() {
		if n.generation == life && !n.sweeping {
			n.sweep()
		}
	})
}

func (n *simNode) sweep() {
	n.sweeping = true
	busy := false
	for _, p := range n.legions {
		for _, w := range p.guardians {
			busy = !n.s.broken.noSweep && w.sweep() || busy
		}
	}

	if busy {
		n.s.after(5*time.Millisecond, n.sweep)
		return
	}

	for _, p := range n.legions {
		if !n.s.broken.noSweep {
			p.guardians = nil
		}
	}

	if n.counter == 0 || !n.s.broken.reuseIncarnation {
		n.counter++
	}
	n.incarnation = n.counter<<32 | uint64(n.n)
	if n.relay != nil {
		n.hold, n.relay.earlier = simHold{}, n.s.lockState.epoch
	}

	n.resetProcess()
	for _, p := range n.legions {
		p.reset()
	}
	n.s.tracef("%s is up, incarnation %d", n.id, n.counter)
	n.start()
}

// resetProcess initializes the state of a new main process.
func (n *simNode) resetProcess() {
	n.up, n.booting, n.upgrading, n.pausedUntil, n.pipeBuffer = true, false, false, 0, nil
	n.shuttingDown, n.handingOff, n.drainingSince = false, false, n.s.now
	n.generation++
	n.fsm, n.applied, n.logGeneration = lord.New(), 0, n.s.log.generation
	n.batcher = simBatcher{}
	if n.relay != nil {
		n.relay.reset()
	}
	n.voter.knownLeader, n.voter.lastContact, n.voter.excludedUntil = nil, n.s.now, 0
}

func (n *simNode) start() {
	n.voter.electionTimer.set(n.s.now + n.s.timeout())
	for _, p := range n.legions {
		p.reconcile()
	}
	if n.relay != nil {
		n.relay.reconcile()
	}
}

// exit terminates the main process.
func (n *simNode) exit() {
	n.up = false
	n.generation++
	n.deferred = nil
	for _, c := range n.s.clients {
		if c.n == n {
			c.closeConnections()
		}
	}
	if n.s.log.leader == n {
		n.s.log.leader = nil
	}
}

// catchUp applies the committed entries that this node can receive from the leader.
func (n *simNode) catchUp() {
	s, l := n.s, &n.s.log
	if l.leader == nil || !s.reachable(l.leader, n) || s.now < n.lateUntil && l.leader != n {
		return
	}
	if n.logGeneration != l.generation {
		n.fsm, n.applied, n.logGeneration = lord.New(), 0, l.generation
	}

	if n.applied == len(l.entries) {
		return
	}

	for n.applied < len(l.entries) {
		e := &l.entries[n.applied]
		n.applied++
		r := n.fsm.Apply(uint64(n.applied), 0, e.cmd)
		s.checkCommitted(n.applied, e.cmd, r)
		if done := e.done; n == l.leader && done != nil {
			e.done = nil
			done(r)
		}
	}
	n.wakeAll()
}

// installSnapshot replaces the node's state with a snapshot from the leader, skipping the entries that it has not
// applied.
func (n *simNode) installSnapshot() {
	l := &n.s.log
	if !n.running() || l.leader == nil || l.leader == n || !n.s.connected(n, l.leader) {
		return
	}
	var b bytes.Buffer
	if l.leader.fsm.Snapshot()(&b) != nil {
		panic("snapshot")
	}

	adopt, err := n.fsm.Restore(&b)
	if err != nil {
		panic(err)
	}
	adopt()
	n.s.tracef("%s installs a snapshot", n.id)
	n.applied, n.logGeneration = l.leader.applied, l.leader.logGeneration
	n.wakeAll()
}

// wakeAll schedules a reconcile of everything that reads the state machine.
func (n *simNode) wakeAll() {
	for _, p := range n.legions {
		p.wakeNow()
	}
	if n.relay != nil {
		n.relay.wakeNow()
	}
}

// simBatcher models how package cachefsm forwards commands to the leader: one batch at a time, retried until it gets a
// reply.
type simBatcher struct {
	queue []*simProposal
	sent  []*simProposal
	try   int
	pause time.Duration
}

type simProposal struct {
	cmd   []byte
	until time.Duration // the caller's deadline
	done  func(op.Result)
}

// propose submits a command and calls done with its result. done is not called if the proposal times out.
func (n *simNode) propose(cmd []byte, timeout time.Duration, done func(op.Result)) {
	if !n.up {
		return
	}
	n.batcher.queue = append(n.batcher.queue, &simProposal{cmd, n.s.now + timeout, done})
	n.send()
}

// send retries the batch in flight, or sends the next batch.
func (n *simNode) send() {
	l, s := &n.batcher, n.s
	waiting := func(jobs []*simProposal) []*simProposal {
		kept := jobs[:0]
		for _, j := range jobs {
			if j.done != nil && s.now < j.until {
				kept = append(kept, j)
			}
		}
		return kept
	}

	if l.sent = waiting(l.sent); len(l.sent) == 0 {
		l.sent, l.queue, l.pause = waiting(l.queue), nil, 0
	}
	leader := n.voter.knownLeader
	if len(l.sent) == 0 || leader == nil {
		return
	}

	l.try++
	try, life := l.try, n.generation
	again := func(pause time.Duration) {
		s.after(pause, func() {
			if n.generation == life && l.try == try {
				n.onMain(n.send)
			}
		})
	}

	refused := func() {
		l.pause = min(max(2*l.pause, 5*time.Millisecond), 200*time.Millisecond)
		again(l.pause)
	}

	again(4 * s.raft.Heartbeat)
	for _, j := range l.sent {
		n.forward(leader, j.cmd, refused, func(r op.Result) {
			if n.generation != life {
				return
			}

			n.onMain(func() {
				if done := j.done; done != nil {
					j.done = nil
					done(r)
				}
				if l.sent = waiting(l.sent); len(l.sent) == 0 {
					n.send()
				}
			})
		})
	}
}

// forward sends a command to the presumed leader and delivers the reply.
func (n *simNode) forward(to *simNode, cmd []byte, refused func(), done func(op.Result)) {
	s := n.s
	if to == n {
		if !s.log.append(n, cmd, done) {
			refused()
		}
		return
	}

	s.deliver(n, to, func() {
		to.onMain(func() {
			if !s.log.append(to, cmd, func(r op.Result) { s.deliver(to, n, func() { done(r) }) }) {
				s.deliver(to, n, refused)
			}
		})
	})
}

// proposeVia makes one attempt to commit a command through another voter.
func (n *simNode) proposeVia(by *simNode, cmd []byte, done func(op.Result)) {
	s, life := n.s, n.generation
	s.deliver(n, by, func() {
		by.onMain(func() {
			if leader := by.voter.knownLeader; leader != nil {
				by.forward(leader, cmd, func() {}, func(r op.Result) {
					s.deliver(by, n, func() {
						if n.generation == life {
							n.onMain(func() { done(r) })
						}
					})
				})
			}
		})
	})
}
