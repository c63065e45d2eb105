package legion

import (
	"bytes"
	"slices"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
	"github.com/cohortd/cohort/legion/lock"
)

// simLockName is also the name of a legion, with which the lock must share nothing.
const simLockName = "blue"

// lockSetup returns the setup of a run with a lock. One seed in eight also has a legion.
func lockSetup(seed uint64, nodes int) simSetup {
	s := faultySetup(seed, nodes)
	s.lock, s.legions = true, s.legions-1
	return s
}

// simRelay models the lock.Service of one main process. It runs the production granter and queue.
type simRelay struct {
	s *simulator
	n *simNode

	granter   *lock.Granter
	queue     *lock.LocalQueue
	polls     []*simPoll
	sentUntil map[string]time.Duration // by subject: no other command is proposed before then
	wake      *simTimer
	earlier   uint64 // the last epoch that was granted before this incarnation started
}

// simPoll is a request to acquire the lock that awaits its reply.
type simPoll struct {
	client  *simClient
	waiter  *lock.LocalWaiter
	replies chan lock.AcquireReply
	until   time.Duration
	respond func(api.AcquireLockResponse)
}

// simHold is a lock that the node renews for the rest of the minimum hold. It survives an upgrade, but no restart.
type simHold struct {
	client, epoch, seq uint64
	until              time.Duration
}

func newSimRelay(n *simNode) *simRelay {
	r := &simRelay{s: n.s, n: n}
	r.wake = newSimTimer(n.s, func() { n.onMain(r.reconcile) })
	return r
}

// reset initializes the relay as Service.Register does.
func (r *simRelay) reset() {
	r.granter, r.queue = lock.NewGranter(r.s.timing, r.s.maxLease), lock.NewLocalQueue(r.n.id)
	r.polls, r.sentUntil = nil, map[string]time.Duration{}
}

func (r *simRelay) wakeNow() { r.wake.set(r.s.now) }

func (r *simRelay) draining() bool { return r.n.draining || r.n.shuttingDown }

// hasClient reports whether the lock is granted to a client of this node that may be running its command.
func (r *simRelay) hasClient(l lord.Lock) bool {
	return l.Phase != lord.Vacant && l.Holder == r.n.id && r.n.hold.epoch != l.Epoch
}

// reconcile mirrors Service.reconcile.
func (r *simRelay) reconcile() {
	n, s := r.n, r.s
	table := n.fsm.Locks()
	if s.broken.noEraWait {
		table.EraIndex = 0
	}

	now := n.readClock()
	r.granter.Observe(now, table)
	wait := 5 * reconcileInterval // as for a legion, less often than in production
	if s.log.leader == n && s.log.ready {
		wait = reconcileInterval
		r.grant(now, table)
	}

	r.queue.Respond(now, table, r.draining(), func(id string) string { return id })
	r.polls = slices.DeleteFunc(r.polls, func(p *simPoll) bool {
		if s.now >= p.until && p.waiter.Reply == p.replies {
			p.waiter.Finish(now, lock.AcquireReply{Status: api.LockWaiting}, false)
		}
		if len(p.replies) > 0 {
			p.respond((<-p.replies).AcquireLockResponse)
		}
		return p.waiter.Reply != p.replies
	})

	if s.now >= r.sentUntil["waiters"] {
		if changes := r.queue.Changes(now, table, r.draining()); len(changes) > 0 {
			r.propose("waiters", lord.SetWaiters(n.id, changes))
		}
	}

	l := table.Locks[simLockName]
	r.continueHold(l)
	if r.hasClient(l) && r.draining() && l.Phase == lord.Held {
		r.propose("lock", lord.ForLock(lord.Handover(simLockName, l.Epoch, "")))
	}
	s.broken.afterRelayStep(r, l)
	r.wake.set(s.now + wait)
}

// grant appends the granter's commands to the log of this node, which is the leader.
func (r *simRelay) grant(now clock.Reading, table lord.LockTable) {
	n, s := r.n, r.s
	members := make([]cluster.Member, len(s.all))
	for i, m := range s.all {
		members[i].ID, members[i].Alive = m.id, m.up && s.connected(n, m)
	}

	due := r.granter.Decide(now, table, members)
	slices.SortFunc(due, func(a, b lock.Proposal) int { return bytes.Compare(a.Cmd, b.Cmd) }) // Decide iterates over maps
	for _, p := range due {
		if subject := string(p.Cmd); s.now >= r.sentUntil[subject] {
			r.sentUntil[subject] = s.now + proposeRetry
			s.log.append(n, p.Cmd, func(op.Result) { delete(r.sentUntil, subject) })
		}
	}
}

// propose submits cmd, unless a command with the same subject is in flight.
func (r *simRelay) propose(subject string, cmd []byte) {
	if r.s.now < r.sentUntil[subject] {
		return
	}
	r.sentUntil[subject] = r.s.now + proposeTimeout
	r.n.propose(cmd, proposeTimeout, func(res op.Result) {
		r.sentUntil[subject] = r.s.now
		if res.Code != op.OK {
			r.sentUntil[subject] += proposeRetry
		}
		r.wakeNow()
	})
}

// acquire mirrors the handler of the route.
func (r *simRelay) acquire(c *simClient, req api.AcquireLockRequest, respond func(api.AcquireLockResponse)) {
	w := r.queue.Attach(r.n.readClock(), req)
	r.polls = append(r.polls, &simPoll{c, w, w.Reply, r.s.now + api.DefaultTimeout, respond})
	r.wakeNow()
}

// disconnect handles the closed connections of a client. Only a request to acquire the lock is affected.
func (r *simRelay) disconnect(c *simClient) {
	for _, p := range r.polls {
		if p.client == c && p.waiter.Reply == p.replies {
			p.waiter.Finish(r.n.readClock(), lock.AcquireReply{}, true)
		}
	}
	if l := r.n.fsm.Lock(simLockName); r.s.broken.releaseOnClose && l.Incarnation == c.id {
		r.proposeRelease(l)
	}
	r.wakeNow()
}

// renew mirrors the handler of the route.
func (r *simRelay) renew(req api.RenewLockRequest, respond func(api.LockStatus)) {
	if r.s.broken.confirmLocally && r.n.fsm.Lock(simLockName).HeldBy(r.n.id, req.Client, req.Epoch) {
		respond(api.LockHeld)
	}

	r.commitRenewal(req, false, func(confirmed bool) {
		switch l := r.n.fsm.Lock(simLockName); {
		case !confirmed:
			respond(api.LockLost)
		case r.draining() || l.Epoch == req.Epoch && l.Phase == lord.Releasing:
			respond(api.LockReleasing)
		default:
			respond(api.LockHeld)
		}
	})
}

// simExit is the report of every holder. Its time decides nothing.
var simExit = lord.ExitReport{Reason: lord.ExitReleased, At: time.Unix(1, 0)}

func (r *simRelay) commitRenewal(req api.RenewLockRequest, forHold bool, done func(confirmed bool)) {
	n, s := r.n, r.s
	one := lord.Renewal{Legion: req.Name, Epoch: req.Epoch, Seq: req.Seq}
	cmd := lord.RenewLock(n.id, req.Client, one, lord.LockProcess{}, simExit.At)
	if forHold {
		cmd = lord.FinishLock(n.id, req.Client, one, simExit, simExit.At.Add(time.Hour))
	}
	onReply := func(res op.Result) { done(res.Code == op.OK) }
	if req.Attempt%2 == 1 {
		n.proposeVia(s.all[(n.n+1+req.Attempt/2%(s.nodes-1))%s.nodes], cmd, onReply)
		return
	}
	n.propose(cmd, s.timing.Lease-s.timing.Soft, onReply)
}

// release mirrors the handler of the route.
func (r *simRelay) release(req api.ReleaseLockRequest, respond func()) {
	n := r.n
	if req.Hold == 0 {
		cmd := lord.FinishLock(n.id, req.Client, lord.Renewal{Legion: req.Name, Epoch: req.Epoch}, simExit, time.Time{})
		n.propose(cmd, lease.ReleaseWait, func(op.Result) { respond() })
		return
	}

	hold := simHold{client: req.Client, epoch: req.Epoch, until: r.s.now + req.Hold}
	r.commitRenewal(api.RenewLockRequest{Name: req.Name, Client: req.Client, Epoch: req.Epoch}, true, func(holder bool) {
		if holder && n.hold.epoch <= req.Epoch {
			n.hold = hold
		}
		respond()
	})
}

// continueHold mirrors Service.continueHold.
func (r *simRelay) continueHold(l lord.Lock) {
	switch h := &r.n.hold; {
	case !l.HeldBy(r.n.id, h.client, h.epoch):
	case r.s.now >= h.until:
		r.proposeRelease(l)
	default:
		h.seq = r.renewForClient(l, h.seq)
	}
}

// renewForClient renews the lock in the name of its holder, once per renewal interval. seq is the last sequence number
// that the node has used; the new one is returned.
func (r *simRelay) renewForClient(l lord.Lock, seq uint64) uint64 {
	if r.s.now >= r.sentUntil["renewal"] {
		r.sentUntil["renewal"], seq = r.s.now+l.Timing.Renew, max(seq, l.RenewSeq)+1
		r.commitRenewal(api.RenewLockRequest{Name: simLockName, Client: l.Incarnation, Epoch: l.Epoch, Seq: seq}, r.n.hold.epoch == l.Epoch, func(bool) {})
	}
	return seq
}

func (r *simRelay) proposeRelease(l lord.Lock) {
	r.propose("lock", lord.ForLock(lord.Release(simLockName, l.Epoch, l.Incarnation, lord.Planned)))
}

// injectLockFault injects one random fault and schedules the next. Half of the faults target the holder or its node.
func (s *simulator) injectLockFault() {
	if s.now >= simFaultPeriod-time.Second {
		return
	}
	s.after(s.between(200*ms, 3*time.Second), s.injectLockFault)
	c := s.clients[s.r.IntN(len(s.clients))]

	if s.oneIn(2) {
		for _, o := range s.clients {
			if o.guardian != nil {
				c = o
			}
		}
	}

	n, other := c.n, s.all[s.r.IntN(s.nodes)]
	switch s.r.IntN(24) {
	case 0, 1:
		c.pause(s.between(50*ms, 20*time.Second))
	case 2:
		c.stallGuardian(s.between(0, s.timing.Stall))
	case 3:
		c.stallGuardian(s.between(time.Second, 20*time.Second))
	case 4, 5:
		c.kill()
	case 6:
		c.killGuardian()
	case 7:
		c.handle(c.contender.Stop)
	case 8, 9:
		c.closeConnections()
	case 10:
		n.pause(s.between(50*ms, 20*time.Second))
	case 11, 12:
		n.kill(s.between(50*ms, 4*time.Second))
	case 13:
		n.crash(s.between(500*ms, 8*time.Second))
	case 14:
		n.stop(s.between(50*ms, 4*time.Second))
	case 15:
		n.upgrade(s.between(50*ms, 2*time.Second))
	case 16:
		s.partition(n, other)
	case 17:
		s.partition(n, other)
		s.partition(other, n)
	case 18:
		for _, m := range s.all {
			s.partition(n, m)
			s.partition(m, n)
		}
	case 19:
		s.log.dropLeader()
	case 20:
		n.installSnapshot()
	case 21:
		n.lateUntil = s.now + s.between(time.Second, 7*time.Second)
	case 22:
		other.draining = false
		n.draining, n.drainingSince = s.oneIn(2), s.now
	case 23:
		if !s.recovered {
			s.recovered = true
			s.log.recover()
		}
	}
}

// scheduleRestore takes a backup, and restores it more than the longest lease later. The holder's node then stays
// unavailable, as a node of the old cluster does, so the holder runs until its lease ends.
func (s *simulator) scheduleRestore() {
	s.recovered = true
	s.after(s.between(0, 10*time.Second), func() {
		backup := len(s.log.entries)
		s.after(s.maxLease+s.between(time.Second, 10*time.Second), func() {
			for _, c := range s.clients {
				if c.guardian != nil {
					c.n.pause(s.maxLease)
				}
			}
			s.log.restore(backup)
		})
	})
}

// stopLock runs `cohort locks stop` on a random node, and schedules the next one. The command may commit late or twice.
func (s *simulator) stopLock() {
	if s.healed {
		return
	}
	s.after(s.between(time.Second, 8*time.Second), s.stopLock)

	n := s.all[s.r.IntN(s.nodes)]
	n.onMain(func() {
		epoch := n.fsm.Lock(simLockName).Epoch
		s.tracef("%s stops epoch %d of the lock", n.id, epoch)
		n.propose(lord.StopLock(simLockName, epoch), proposeTimeout, func(op.Result) {})
	})
}

// checkSingleHolder checks invariant I1 for the lock, and records when a command has run again after the faults.
func (s *simulator) checkSingleHolder() {
	var holder *simClient
	for _, c := range s.clients {
		h := c.contender.Holder()
		if !c.alive || h.Phase() != lease.Lord || h.Snapshot().ValidFor(c.n.readClock()) <= 0 {
			continue
		}
		if holder != nil {
			s.violate("I1", "%v and %v are valid holders, epochs %d and %d", holder, c, holder.contender.Holder().Epoch(), h.Epoch())
		}
		holder = c
	}

	if l := s.lockState; s.healed && holder != nil && l.recoveredAt == 0 && len(l.alive) > 0 {
		l.recoveredAt = s.now
	}
}

// checkLockCommand checks invariant I3 for a committed command of the lock, and records a renewal that commits after
// its client has stopped renewing. cmd is without the prefix that marks it as a lock's.
func (s *simulator) checkLockCommand(cmd []byte, r op.Result) {
	switch l := s.lockState; {
	case cmd[1] == kindGrant:
		if uint64(r.Num) <= l.epoch {
			s.violate("I3", "lock: epoch %d is granted after %d", r.Num, l.epoch)
		}
		l.epoch = uint64(r.Num)
	case (cmd[1] == kindRenewLock || cmd[1] == kindFinishLock) && s.healed && l.recoveredAt == 0:
		fields := op.NewReader(cmd[2:])
		fields.Bytes()   // node
		fields.Bytes()   // name
		fields.Uvarint() // client
		epoch := fields.Uvarint()
		if !slices.ContainsFunc(s.clients, func(c *simClient) bool {
			return c.alive && c.contender.Holder().Epoch() == epoch && c.contender.Holder().Renewing()
		}) {
			l.lateRenewalAt = s.now
		}
	}
}

// checkLockLiveness checks that a command ran within limit after the faults, and that every client was served (I7).
func (s *simulator) checkLockLiveness(limit time.Duration) {
	l := s.lockState
	if from := max(simFaultPeriod, l.lateRenewalAt); l.recoveredAt > from+limit {
		s.violate("I7", "lock: a command runs at %v, want %v after %v at most", l.recoveredAt, limit, from)
	}
	for _, c := range s.clients {
		if c.servedAt < simFaultPeriod {
			s.violate("I7", "%v has not run its command after the faults", c)
		}
	}
}
