package legion

import (
	"fmt"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/legion/lease"
	"github.com/cohortd/cohort/legion/lock"
)

// simClient models one `cohort lock` process, which runs the production lock.Contender. When it exits, a supervisor
// replaces it in its slot of simulator.clients.
type simClient struct {
	s         *simulator
	n         *simNode
	slot      int
	id        uint64
	lease     time.Duration // --lease
	contender *lock.Contender
	guardian  *simLockGuardian // nil unless the workload is starting or running
	wake      *simTimer

	alive       bool
	pausedUntil time.Duration
	deferred    []func()
	connections int // incremented when they are closed, which drops all responses
	acquiring   bool
	servedAt    time.Duration // when a client of this slot last started its command
}

func (c *simClient) String() string { return fmt.Sprintf("client %d on %s", c.id, c.n.id) }

// startClient starts a new process in a slot. The first node has two slots, and the others have one.
func (s *simulator) startClient(slot int) {
	s.clientIDs++
	c := &simClient{s: s, n: s.all[slot%s.nodes], slot: slot, id: s.clientIDs, alive: true}
	var minHold time.Duration
	if !s.healed && s.oneIn(4) {
		minHold = s.between(0, 4*time.Second)
	}

	if s.maxLease > 0 && !s.healed && !s.oneIn(3) {
		c.lease = min(s.between(s.timing.Lease, s.maxLease*3/2), s.maxLease)
	}
	c.contender = lock.NewContender(simLockName, c.id, minHold)
	c.wake = newSimTimer(s, func() { c.handle(func() {}) })
	if old := s.clients[slot]; old != nil {
		c.servedAt = old.servedAt
	}

	s.clients[slot] = c
	c.wake.set(s.now)
	if !s.healed && s.oneIn(10) { // --timeout
		s.after(s.between(0, 5*time.Second), func() { c.handle(c.contender.GiveUp) })
	}
}

func (c *simClient) running() bool { return c.alive && c.s.now >= c.pausedUntil }

// handle mirrors one iteration of the loop of lock.Hold. The event is deferred while the process is paused.
func (c *simClient) handle(event func()) {
	if c.alive {
		c.deferred = append(c.deferred, event)
		c.resume()
	}
}

func (c *simClient) resume() {
	for c.running() && len(c.deferred) > 0 {
		event := c.deferred[0]
		c.deferred = c.deferred[1:]
		event()
		now := c.n.readClock()
		c.execute(c.contender.Step(now))

		if c.contender.Done() || c.contender.Stuck(now) {
			outcome, reason := c.contender.Outcome()
			c.s.tracef("%v exits: %v %s", c, outcome, reason)
			c.exit()
			return
		}

		if c.contender.Waiting() && !c.acquiring {
			c.acquire()
		}
		c.wake.set(c.s.now + max(c.contender.NextWakeup(now), time.Microsecond))
	}
}

func (c *simClient) exit() {
	c.closeConnections()
	c.alive = false
	if w := c.guardian; w != nil {
		w.send(func() { w.beginStop(deadline.NodeDied) })
	}
	c.s.after(c.s.between(10*ms, time.Second), func() { c.s.startClient(c.slot) })
}

// call sends a request to the node, and reports whether the node accepts connections. serve runs on the node, even if the
// client has died meanwhile, and passes the client's handler of the response to respond.
func (c *simClient) call(serve func(respond func(func()))) bool {
	n, s := c.n, c.s
	life, connections := n.generation, c.connections
	s.after(s.between(0, ms), func() {
		if n.generation != life {
			return
		}

		n.onMain(func() {
			serve(func(event func()) {
				s.after(s.between(0, ms), func() {
					if c.connections == connections {
						c.handle(event)
					}
				})
			})
		})
	})
	return n.up
}

// closeConnections fails all requests in progress.
func (c *simClient) closeConnections() {
	c.connections++
	c.s.after(2*ms, func() { c.n.onMain(func() { c.n.relay.disconnect(c) }) })
	if c.acquiring {
		connections := c.connections
		c.s.after(100*ms, func() {
			if c.connections == connections {
				c.handle(func() { c.acquiring = false })
			}
		})
	}
}

func (c *simClient) acquire() {
	c.acquiring = true
	req := api.AcquireLockRequest{Name: simLockName, Client: c.id, After: c.contender.Holder().Epoch(), StopGrace: c.s.timing.StopGrace}
	req.Lease = c.lease
	connected := c.call(func(respond func(func())) {
		c.n.relay.acquire(c, req, func(a api.AcquireLockResponse) {
			respond(func() {
				if c.acquiring = false; a.Status == api.LockOffered {
					c.contender.OnOffer(a)
				}
			})
		})
	})

	if !connected {
		c.closeConnections()
	}
}

// execute mirrors the function of that name in package lock.
func (c *simClient) execute(actions []lease.Action) {
	n, s, k := c.n, c.s, c.contender
	s.dirty = s.dirty || len(actions) > 0
	for _, a := range actions {
		switch w := c.guardian; a.Kind {
		case lease.DoRenew:
			req := k.Renewal(a)
			c.call(func(respond func(func())) {
				n.relay.renew(req, func(status api.LockStatus) {
					respond(func() { c.execute(k.OnRenewalReply(n.readClock(), req, status)) })
				})
			})
		case lease.DoRelease:
			req := k.Release(n.readClock(), a)
			c.call(func(respond func(func())) { n.relay.release(req, func() { respond(func() { k.OnReleased(req) }) }) })
		case lease.DoStart:
			s.tracef("%v holds the lock, epoch %d", c, a.Epoch)
			c.guardian = newSimLockGuardian(c, a)
		case lease.DoExtend:
			w.send(func() { w.extend(a) })
		case lease.DoStop:
			w.send(func() { w.beginStop(deadline.Stop) })
		case lease.DoAbort:
			w.send(func() { w.beginStop(deadline.Abort) })
		case lease.DoKill:
			if !s.broken.oneKiller {
				w.die()
			}
		case lease.DoLoseLordship:
			s.tracef("%v gives up epoch %d: %s", c, a.Epoch, a.Detail)
		}
	}
}

// As for a legion, no fault disables both the client and its guardian for longer than the stall budget.

func (c *simClient) guardianCanRun() bool {
	w := c.guardian
	return w == nil || !w.dead && w.stalledUntil <= c.s.now+c.s.timing.Stall
}

func (c *simClient) pause(d time.Duration) {
	if !c.alive || !c.guardianCanRun() {
		return
	}
	c.s.tracef("%v is paused for %v", c, d)
	c.pausedUntil = max(c.pausedUntil, c.s.now+d)
	c.s.at(c.pausedUntil, c.resume)
	if c.s.broken.bothStop && c.guardian != nil {
		c.guardian.stall(d)
	}
}

func (c *simClient) stallGuardian(d time.Duration) {
	w := c.guardian
	if w == nil || !c.running() && c.s.now < w.stalledUntil {
		return
	}
	if !c.running() {
		d = min(d, c.s.timing.Stall)
	}
	c.s.tracef("guardian of %v is paused for %v", c, d)
	w.stall(d)
}

func (c *simClient) kill() {
	if c.alive && c.guardianCanRun() {
		c.s.tracef("%v is killed", c)
		c.exit()
	}
}

// killGuardian sends SIGKILL to the guardian only. The client then kills the remaining processes (R22).
func (c *simClient) killGuardian() {
	if w := c.guardian; w != nil && c.running() {
		c.s.tracef("guardian of %v is killed", c)
		w.dead = true
		w.report(w.die)
	}
}

// simLockGuardian models the guardian of a command that has a child process. Like simGuardian, it uses the production
// deadlines, and has no help from the kernel.
type simLockGuardian struct {
	deadline.Deadline
	s     *simulator
	c     *simClient
	epoch uint64

	processes    [2]*simActivity // the command and its child
	reason       deadline.Reason // 0 until it stops
	killAt       time.Duration   // on the boot clock
	dead, down   bool
	killed       bool // SIGKILL was sent to all processes
	stalledUntil time.Duration
	inbox        []func()
	wake         *simTimer
}

func newSimLockGuardian(c *simClient, start lease.Action) *simLockGuardian {
	s := c.s
	w := &simLockGuardian{Deadline: deadline.Deadline{Timing: timingOf(c.contender.Holder().Timing()), Since: start.LeaseStart}, s: s, c: c, epoch: start.Epoch}
	w.wake = newSimTimer(s, w.tick)
	c.n.lockGuardians = append(c.n.lockGuardians, w)
	c.handleLater(0, func() { c.execute(c.contender.OnWorkloadStarted(c.n.readClock(), true)) })
	s.after(s.between(2*ms, 30*ms), func() { w.send(w.startCommand) })
	return w
}

func (c *simClient) handleLater(d time.Duration, event func()) {
	c.s.after(d, func() { c.handle(event) })
}

// send delivers a message to the guardian, and report one to the client. Both keep the order of messages.
func (g *simLockGuardian) send(do func()) {
	g.s.after(ms, func() {
		g.inbox = append(g.inbox, do)
		g.tick()
	})
}

func (g *simLockGuardian) report(do func()) { g.c.handleLater(ms, do) }

func (g *simLockGuardian) stall(d time.Duration) {
	g.stalledUntil = max(g.stalledUntil, g.s.now+d)
	g.s.at(g.stalledUntil, g.tick)
}

func (g *simLockGuardian) startCommand() {
	s := g.s
	if g.reason != 0 || !g.MayStart(g.c.n.readClock()) {
		g.beginStop(deadline.Abort)
		return
	}

	for i := range g.processes {
		g.processes[i] = &simActivity{"process", i, g.epoch}
		s.activityStarted(s.lockState, g.processes[i])
	}

	g.c.servedAt = s.now
	longest := max(10*time.Second, g.c.lease)
	if s.healed {
		longest = 2 * time.Second // so that all clients are served before the run ends
	}
	g.exit(0, s.between(10*ms, longest))
}

// exit makes a process exit after d, unless it has exited by then.
func (g *simLockGuardian) exit(i int, d time.Duration) {
	g.s.after(d, func() {
		if g.processes[i] == nil {
			return
		}
		g.s.activityEnded(g.s.lockState, g.processes[i])
		g.processes[i] = nil
		if i == 0 {
			g.inbox = append(g.inbox, func() { g.beginStop(deadline.Abort) })
		}

		if g.tick(); g.dead {
			g.reportIfDown()
		}
	})
}

func (g *simLockGuardian) extend(a lease.Action) {
	if g.reason == 0 || g.reason == deadline.Stop {
		g.Extend(a.LeaseStart, g.c.n.readClock())
	}
}

func (g *simLockGuardian) beginStop(reason deadline.Reason) {
	c, now := g.c, g.c.n.readClock()
	killAt := now.Boot + deadline.Grace(reason, g.Deadline, now, g.Timing.StopGrace, false)
	if g.reason == 0 {
		g.reason, g.killAt = reason, killAt
		g.report(func() { c.execute(c.contender.OnWorkloadStopping(c.n.readClock())) })
		for i := range g.processes {
			if g.s.oneIn(2) { // the other processes ignore SIGTERM
				g.exit(i, g.s.between(5*ms, 80*ms))
			}
		}
	}

	if reason != deadline.Stop {
		g.reason, g.killAt = reason, min(g.killAt, killAt)
	}
}

func (g *simLockGuardian) tick() {
	if g.dead || g.s.now < g.stalledUntil {
		return
	}

	for len(g.inbox) > 0 {
		do := g.inbox[0]
		g.inbox = g.inbox[1:]
		do()
	}

	now := g.c.n.readClock()
	if g.SoftExpired(now) {
		g.beginStop(deadline.Expired)
	}
	left := g.Remaining(now) - g.Timing.Soft

	if g.reason != 0 {
		g.reportIfDown()
		if left = min(g.killAt-now.Boot, g.UntilKill(now)); left <= 0 {
			g.kill()
			return
		}
	}
	g.wake.set(g.s.now + time.Duration(float64(max(deadline.TimerInterval(left, g.reason != 0), ms))/g.c.n.clock.boot))
}

func (g *simLockGuardian) kill() {
	if !g.killed {
		g.killed = true
		for i := range g.processes {
			g.exit(i, g.s.between(ms, g.s.reap))
		}
	}
}

// die models the client killing the guardian and all its processes.
func (g *simLockGuardian) die() {
	g.dead = true
	g.kill()
	g.reportIfDown()
}

// reportIfDown reports the end of the workload once all its processes are reaped.
func (g *simLockGuardian) reportIfDown() {
	c := g.c
	if g.down || g.processes[0] != nil || g.processes[1] != nil && !g.s.broken.releaseBeforeChildren {
		return
	}
	g.down, g.dead = true, g.dead || g.processes[1] == nil
	g.report(func() {
		c.execute(c.contender.OnWorkloadDown(c.n.readClock(), lease.WorkloadOutcome{Undone: true}))
		c.guardian = nil
	})
}

// crashClients removes the node's clients, guardians and commands, as the loss of the machine does.
func (n *simNode) crashClients() {
	for _, w := range n.lockGuardians {
		w.dead, w.down = true, true
		for i, p := range w.processes {
			n.s.activityEnded(n.s.lockState, p)
			w.processes[i] = nil
		}
	}

	n.lockGuardians = nil
	for _, c := range n.s.clients {
		if c.n == n && c.alive {
			c.exit()
		}
	}
}

// healClients ends all pauses of clients and guardians.
func (s *simulator) healClients() {
	for _, c := range s.clients {
		c.pausedUntil = min(c.pausedUntil, s.now)
		if w := c.guardian; w != nil {
			w.stalledUntil = min(w.stalledUntil, s.now)
			w.tick()
		}
		c.resume()
	}
}
