package legion

import (
	"bytes"
	"fmt"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/clock"
)

// simNode is a machine with a main process; its guardians live apart from it.
type simNode struct {
	s     *sim
	n     int
	id    string
	clock simClock
	rates [3]float64
	seats []*simSeat

	up                bool
	booting, sweeping bool
	away              bool // it executes another binary, as the same boot
	quitting, leaving bool
	draining          bool
	drained           time.Duration
	hookFails         bool
	undoFails         bool
	pausedUntil       time.Duration
	frozenUntil       time.Duration // all of the machine
	lost              int           // how often the machine was
	counter           uint64
	bootID            uint64
	life              int // grows with each start and end of main
	deferred          []func()
	mail              []func() // from guardians, while main is away

	table     *lord.Table
	applied   int
	age       int // of the log that applied counts in
	lateUntil time.Duration
	catch     func() // catchUp, bound once
	voter     simVoter
	lane      simLane
}

func newSimNode(s *sim, i int) *simNode {
	n := &simNode{s: s, n: i, id: fmt.Sprintf("%c", 'a'+i)}
	n.catch = n.catchUp
	for i := range n.rates {
		n.rates[i] = []float64{0.99, 1, 1.01, 0.995, 1.005}[s.r.IntN(5)]
	}
	if k := float64(s.r.IntN(3) - 1); s.slew > 0 {
		n.rates[0], n.rates[1] = n.rates[0]+k*s.slew, n.rates[1]+k*s.slew
	}
	n.clock = simClock{base: clock.Reading{Boot: time.Hour, Mono: time.Hour, Raw: time.Hour}}
	n.clock.run(0, n.rates[0], n.rates[1], n.rates[2])
	n.voter.ballot = newAlarm(s, func() { n.onMain(n.look) })
	for _, c := range s.courts {
		n.seats = append(n.seats, newSimSeat(n, c))
	}
	return n
}

func (n *simNode) read() clock.Reading {
	r := n.clock.read(n.s.now)
	if n.s.broken.oneClock {
		return clock.Reading{Boot: r.Boot, Mono: r.Mono, Raw: r.Boot}
	}
	return r
}

func (n *simNode) awake() bool { return n.up && n.s.now >= n.pausedUntil }

// onMain runs something in the main process of now: later if it is stopped, never if it dies first.
func (n *simNode) onMain(do func()) {
	switch {
	case !n.up:
	case n.awake() && len(n.deferred) == 0:
		do()
	default:
		n.deferred = append(n.deferred, do)
	}
}

// thawed runs something on the machine that needs nobody's help: when it is not frozen.
func (n *simNode) thawed(do func()) {
	if n.s.now < n.frozenUntil {
		n.s.at(n.frozenUntil, func() { n.thawed(do) })
		return
	}
	do()
}

// resume does what came while main was stopped, in the order in which it came.
func (n *simNode) resume() {
	for n.awake() && len(n.deferred) > 0 {
		do := n.deferred[0]
		n.deferred = n.deferred[1:]
		do()
	}
}

// rules says whether this node is lord anywhere.
func (n *simNode) rules() bool {
	for _, p := range n.seats {
		if p.holder != nil && p.holder.phase == ruling {
			return true
		}
	}
	return false
}

// boot starts main after a while: it sweeps first, then it begins.
func (n *simNode) boot(wait time.Duration) {
	n.booting, n.sweeping = true, false
	life := n.life
	n.s.after(wait, func() {
		if n.life == life && !n.sweeping {
			n.sweep()
		}
	})
}

func (n *simNode) sweep() {
	n.sweeping = true
	busy := false
	for _, p := range n.seats {
		for _, w := range p.wards {
			busy = !n.s.broken.noSweep && w.sweep() || busy
		}
	}
	if busy {
		n.s.after(5*time.Millisecond, n.sweep)
		return
	}
	for _, p := range n.seats {
		if !n.s.broken.noSweep {
			p.wards = nil
		}
	}
	if n.counter == 0 || !n.s.broken.sameBoot {
		n.counter++
	}
	n.bootID = n.counter<<32 | uint64(n.n)
	n.begin()
	for _, p := range n.seats {
		p.begin()
	}
	n.s.tracef("%s is up, boot %d", n.id, n.counter)
	n.start()
}

// begin makes main a new process.
func (n *simNode) begin() {
	n.up, n.booting, n.away, n.pausedUntil, n.mail = true, false, false, 0, nil
	n.quitting, n.leaving, n.drained = false, false, n.s.now
	n.life++
	n.table, n.applied, n.age = lord.New(), 0, n.s.log.age
	n.lane = simLane{}
	n.voter.knows, n.voter.heard, n.voter.out = nil, n.s.now, 0
}

func (n *simNode) start() {
	n.voter.ballot.set(n.s.now + n.s.timeout())
	for _, p := range n.seats {
		p.turn()
	}
}

// end is that of main.
func (n *simNode) end() {
	n.up = false
	n.life++
	n.deferred = nil
	if n.s.log.leader == n {
		n.s.log.leader = nil
	}
}

// catchUp applies what this node can know of.
func (n *simNode) catchUp() {
	s, l := n.s, &n.s.log
	if l.leader == nil || !s.open(l.leader, n) || s.now < n.lateUntil && l.leader != n {
		return
	}
	if n.age != l.age {
		n.table, n.applied, n.age = lord.New(), 0, l.age
	}
	if n.applied == len(l.entries) {
		return
	}
	for n.applied < len(l.entries) {
		e := &l.entries[n.applied]
		n.applied++
		r := n.table.Apply(uint64(n.applied), 0, e.cmd)
		s.agreed(n.applied, e.cmd, r)
		if done := e.done; n == l.leader && done != nil {
			e.done = nil
			done(r)
		}
	}
	for _, p := range n.seats {
		p.poke()
	}
}

// install puts the leader's snapshot in, over all entries that are not applied here yet.
func (n *simNode) install() {
	l := &n.s.log
	if !n.awake() || l.leader == nil || l.leader == n || !n.s.both(n, l.leader) {
		return
	}
	var b bytes.Buffer
	if l.leader.table.Snapshot()(&b) != nil {
		panic("snapshot")
	}
	adopt, err := n.table.Restore(&b)
	if err != nil {
		panic(err)
	}
	adopt()
	n.s.tracef("%s installs a snapshot", n.id)
	n.applied, n.age = l.leader.applied, l.leader.age
	for _, p := range n.seats {
		p.poke()
	}
}

// simLane is how a node's commands reach the leader: one batch at a time, tried again until it is answered, as in package
// cachefsm.
type simLane struct {
	queue []*simJob
	sent  []*simJob
	try   int
	pause time.Duration
}

type simJob struct {
	cmd   []byte
	until time.Duration // its caller waits no longer
	done  func(op.Result)
}

// do has a command agreed, or tells nothing.
func (n *simNode) do(cmd []byte, patience time.Duration, done func(op.Result)) {
	if !n.up {
		return
	}
	n.lane.queue = append(n.lane.queue, &simJob{cmd, n.s.now + patience, done})
	n.send()
}

// send tries what is under way once more, or begins with the next batch.
func (n *simNode) send() {
	l, s := &n.lane, n.s
	waiting := func(jobs []*simJob) []*simJob {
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
	leader := n.voter.knows
	if len(l.sent) == 0 || leader == nil {
		return
	}
	l.try++
	try, life := l.try, n.life
	again := func(pause time.Duration) {
		s.after(pause, func() {
			if n.life == life && l.try == try {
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
		n.pass(leader, j.cmd, refused, func(r op.Result) {
			if n.life != life {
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

// pass brings a command to who is taken for the leader, and its answer back.
func (n *simNode) pass(to *simNode, cmd []byte, refused func(), done func(op.Result)) {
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

// via tries once to have a command agreed through another voter.
func (n *simNode) via(by *simNode, cmd []byte, done func(op.Result)) {
	s, life := n.s, n.life
	s.deliver(n, by, func() {
		by.onMain(func() {
			if leader := by.voter.knows; leader != nil {
				by.pass(leader, cmd, func() {}, func(r op.Result) {
					s.deliver(by, n, func() {
						if n.life == life {
							n.onMain(func() { done(r) })
						}
					})
				})
			}
		})
	})
}
