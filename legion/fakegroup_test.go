package legion

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

var errUnreachable = errors.New("control group unreachable")

func (n *testNode) control() *fakeControl { return &fakeControl{n: n, incarnation: n.counter} }

// fakeControl connects one incarnation of a test node to the fake raft group and to gossip. It drops all messages once
// that incarnation is dead.
type fakeControl struct {
	n           *testNode
	incarnation uint64
}

func (c *fakeControl) gone() bool {
	c.n.w.mu.Lock()
	defer c.n.w.mu.Unlock()
	return c.n.dead || c.n.counter != c.incarnation
}

func (c *fakeControl) Leading() bool { return !c.gone() && c.n.w.group.leads(c.n.id) }

func (c *fakeControl) Leader() string {
	if leader := c.n.w.group.leaderNow(); c.n.w.reachable(leader, c.n.id) {
		return leader
	}
	return ""
}

func (c *fakeControl) Applied() <-chan struct{} {
	c.n.mu.Lock()
	defer c.n.mu.Unlock()
	return c.n.appliedCh
}

func (c *fakeControl) Do(ctx context.Context, cmd []byte, via string) (op.Result, error) {
	n := c.n
	n.w.mu.Lock()
	filter, replies := n.filter, n.replyDelay
	n.w.mu.Unlock()
	if filter != nil && !filter(cmd) {
		<-ctx.Done()
		return op.Result{}, ctx.Err()
	}

	for {
		if c.gone() {
			return op.Result{}, errUnreachable
		}
		r, ok := n.w.group.propose(n.id, via, cmd)

		if ok {
			wait := 2 * time.Millisecond
			if replies != nil {
				if d := replies(cmd, r); d >= 0 {
					wait = d
				} else {
					wait = time.Hour
				}
			}

			select {
			case <-time.After(wait):
				return r, nil
			case <-ctx.Done():
				return op.Result{}, ctx.Err()
			}
		}

		if via != "" {
			return op.Result{}, errUnreachable
		}
		select {
		case <-ctx.Done():
			return op.Result{}, ctx.Err()
		case <-time.After(20 * time.Millisecond):
		}
	}
}

func (c *fakeControl) Spread(_ string, msg []byte) {
	n := c.n
	if c.gone() {
		return
	}
	n.w.mu.Lock()
	defer n.w.mu.Unlock()

	if n.muted {
		return
	}

	for _, o := range n.w.nodes {
		if o == n || o.dead || n.w.partitions[[2]string{n.id, o.id}] {
			continue
		}
		to := o.legion
		time.AfterFunc(2*time.Millisecond, func() { to.Merge(msg) })
	}
}

// fakeGroup models the raft control group with one log, a leader, and replicas that apply entries after a delay.
type fakeGroup struct {
	w            *testCluster
	mu           sync.Mutex
	entries      [][]byte
	leader       string
	lastLeader   string        // the most recent leader, even if it is dead
	electionTime time.Duration // 1 s if zero
	term         int
}

func (g *fakeGroup) leaderNow() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.leader
}

// leaderKnown returns the leader as a follower sees it. A dead leader remains known until the next one is elected.
func (g *fakeGroup) leaderKnown() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.lastLeader
}

func (g *fakeGroup) leads(id string) bool { return g.leaderNow() == id }

// propose commits a command if the route to the leader is open and the leader reaches a majority.
func (g *fakeGroup) propose(from, via string, cmd []byte) (op.Result, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	leader := g.leader
	route := []string{from, leader}
	if via != "" {
		route = []string{from, via, leader}
	}

	if leader == "" {
		return op.Result{}, false
	}

	for i := range len(route) - 1 {
		if route[i] != route[i+1] && (!g.w.reachable(route[i], route[i+1]) || !g.w.reachable(route[i+1], route[i])) {
			return op.Result{}, false
		}
	}

	voters, reached := 0, 0
	for _, n := range g.w.list() {
		if n.client {
			continue
		}
		voters++
		if !n.isDead() && (n.id == leader || g.w.reachable(leader, n.id) && g.w.reachable(n.id, leader)) {
			reached++
		}
	}

	if 2*reached <= voters {
		return op.Result{}, false
	}
	g.entries = append(g.entries, cmd)
	var r op.Result

	for _, n := range g.w.list() {
		if n.id == leader {
			r = n.catchUp(g.entries)
		} else if !n.isDead() {
			n.applyLater(g)
		}
	}
	return r, true
}

func (n *testNode) isDead() bool {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	return n.dead
}

// setApplyDelay delays the application of log entries on this node by d.
func (n *testNode) setApplyDelay(d time.Duration) {
	n.mu.Lock()
	n.delay = d
	n.mu.Unlock()
}

func (n *testNode) applyLater(g *fakeGroup) {
	n.mu.Lock()
	d := n.delay
	n.mu.Unlock()

	time.AfterFunc(max(d, time.Millisecond), func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		// A node that is dead or partitioned from the leader applies nothing.
		leader := g.leader
		if n.isDead() || leader != "" && leader != n.id && !g.w.reachable(leader, n.id) {
			return
		}
		n.catchUp(g.entries)
	})
}

// catchUp applies the missing entries and returns the result of the last one.
func (n *testNode) catchUp(entries [][]byte) (r op.Result) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.applied >= len(entries) {
		return r
	}
	for n.applied < len(entries) {
		n.applied++
		r = n.fsm.Apply(uint64(n.applied), 0, entries[n.applied-1])
	}
	close(n.appliedCh)
	n.appliedCh = make(chan struct{})
	return r
}

// nodeLost starts an election if the lost node was the leader.
func (g *fakeGroup) nodeLost(id string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.leader != id {
		return
	}
	g.startElection(id)
}

// ensureLeader starts an election if there is no leader.
func (g *fakeGroup) ensureLeader() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.leader == "" {
		g.startElection("")
	}
}

func (g *fakeGroup) startElection(not string) {
	g.leader = ""
	g.term++
	term, wait := g.term, g.electionTime
	if wait == 0 {
		wait = time.Second
	}

	time.AfterFunc(wait, func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		if g.term != term {
			return
		}

		for _, n := range g.w.list() {
			if !n.isDead() && !n.client && n.id != not {
				g.setLeader(n)
				return
			}
		}
	})
}

// setLeader makes n the leader and brings it up to date with the log.
func (g *fakeGroup) setLeader(n *testNode) {
	g.term++
	g.leader, g.lastLeader = n.id, n.id
	n.catchUp(g.entries)
	for _, o := range g.w.list() {
		if !o.isDead() {
			o.applyLater(g)
		}
	}
}

func (g *fakeGroup) campaign(id string) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	n := g.w.nodes[id]
	if n.isDead() {
		return errUnreachable
	}
	g.setLeader(n)
	return nil
}

// log returns a copy of all committed entries.
func (g *fakeGroup) log() [][]byte {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Clone(g.entries)
}

// setElectionTime sets how long elections take.
func (g *fakeGroup) setElectionTime(d time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.electionTime = d
}

// transfer transfers raft leadership to n.
func (g *fakeGroup) transfer(n *testNode) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.setLeader(n)
}
