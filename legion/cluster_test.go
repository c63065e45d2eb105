package legion

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// testCluster runs real Legions against a fake control group in a synctest bubble. It continuously checks that at most
// one node is lord and that workloads of two epochs never overlap.
type testCluster struct {
	t     *testing.T
	start time.Time
	nodes map[string]*testNode
	group *fakeGroup
	runs  sync.WaitGroup
	mute  bool // drop the announcements of nodes added from now on

	mu         sync.Mutex
	partitions map[[2]string]bool
	alive      map[uint64]int // running daemons by epoch
}

const (
	nodeA = "aaaaaaaa-0000-4000-8000-000000000001"
	nodeB = "bbbbbbbb-0000-4000-8000-000000000002"
	nodeC = "cccccccc-0000-4000-8000-000000000003"
)

var ticketKey = []byte("the key that comes from the cluster's secret")

// testNode is one machine of a testCluster. It can be killed and restarted as a new incarnation.
type testNode struct {
	w               *testCluster
	id              string
	cfg             Config
	legion          *Legion
	tickets         *TicketHandler
	clock           *testClock
	fsm             *lord.StateMachine
	starter         *fakeStarter
	counter         uint64
	incarnation     uint64
	dead            bool // the main process has exited
	deathUndetected bool // peers still report the node as alive after it has died
	client          bool
	muted           bool // its announcements are dropped
	hook            func(ctx context.Context, command string, env []string) error
	health          atomic.Pointer[Health]
	logHandler      slog.Handler // nil discards the log
	cancel          context.CancelFunc
	done            chan struct{}

	mu         sync.Mutex
	applied    int
	appliedCh  chan struct{}
	delay      time.Duration                               // delay before a log entry is applied on this node
	replyDelay func(cmd []byte, r op.Result) time.Duration // delay of a reply; negative drops it
	filter     func(cmd []byte) bool                       // returns false to drop a command before it is sent
	peersCh    chan struct{}
}

// testClock is a Clock that follows synctest's virtual time at configurable rates.
type testClock struct {
	mu              sync.Mutex
	start           time.Time
	boot, mono, raw float64
	offset          time.Duration
}

func (c *testClock) Now() clock.Reading {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := float64(time.Since(c.start))
	return clock.Reading{
		Boot: c.offset + time.Duration(d*c.boot), Mono: c.offset + time.Duration(d*c.mono), Raw: c.offset + time.Duration(d*c.raw),
	}
}

func newTestCluster(t *testing.T) *testCluster {
	w := &testCluster{t: t, start: time.Now(), nodes: map[string]*testNode{}, partitions: map[[2]string]bool{}, alive: map[uint64]int{}}
	w.group = &fakeGroup{w: w}
	stop := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() { w.checkSingleLord(stop) })
	t.Cleanup(func() {
		for _, n := range w.nodes {
			n.starter.setRunning(true)
			n.stop()
		}
		w.runs.Wait()
		close(stop)
		wg.Wait()
	})
	return w
}

// checkSingleLord polls all nodes until stop is closed, and fails the test if more than one is lord.
func (c *testCluster) checkSingleLord(stop chan struct{}) {
	for {
		select {
		case <-stop:
			return
		case <-time.After(5 * time.Millisecond):
		}

		c.mu.Lock()
		var lords []string
		for _, n := range c.nodes {
			if !n.dead && n.legion != nil && n.legion.IsLord() {
				lords = append(lords, n.id[:1])
			}
		}

		c.mu.Unlock()
		if len(lords) > 1 {
			c.t.Errorf("at %v: lords %v, want at most one", time.Since(c.start), lords)
		}
	}
}

// set runs change under the cluster's lock, for modifying state that running nodes read.
func (c *testCluster) set(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
}

// add creates and starts a node. The first node becomes the raft leader.
func (c *testCluster) add(id string, valor int64, change ...func(*Config)) *testNode {
	cfg := Default()
	cfg.Name, cfg.Secret, cfg.Valor = "blue", "a secret of the legion", valor
	for _, f := range change {
		f(&cfg)
	}

	n := &testNode{w: c, id: id, cfg: cfg, dead: true, muted: c.mute, fsm: lord.New(), appliedCh: make(chan struct{}), peersCh: make(chan struct{})}
	n.clock = &testClock{start: c.start, boot: 1, mono: 1, raw: 1, offset: time.Duration(len(c.nodes)+1) * time.Hour}
	c.mu.Lock()
	c.nodes[id] = n
	c.mu.Unlock()
	c.group.mu.Lock()
	if c.group.leader == "" {
		c.group.leader, c.group.lastLeader = id, id
	}

	c.group.mu.Unlock()
	n.start()
	return n
}

func (n *testNode) start() {
	if n.starter != nil {
		n.starter.sweep()
	}
	n.w.mu.Lock()
	n.counter++
	n.incarnation = n.counter<<32 | 7
	n.starter = &fakeStarter{node: n}
	n.w.mu.Unlock()
	n.startBinary(func(*Deps) {})
}

// startBinary creates and runs a Legion for the node's current incarnation.
func (n *testNode) startBinary(change func(*Deps)) {
	d := Deps{
		ID: n.id, Name: n.id[:1], Incarnation: n.incarnation, Clock: n.clock, Control: n.control(), State: n.state,
		Gossip: n.control(), Peers: (*fakePeers)(n), Starter: n.starter, TicketKey: ticketKey, Swept: func() bool { return true }, Log: n.log(),
		Hook: n.runHook, Fetch: n.fetch, Health: n.reportHealth, IdleWatcher: NewIdleWatcher(n.clock),
	}

	change(&d)
	l, err := New(n.cfg, d)
	if err != nil {
		n.w.t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	n.w.mu.Lock()
	n.legion, n.cancel, n.done, n.dead, n.deathUndetected = l, cancel, make(chan struct{}), false, false
	n.tickets = &TicketHandler{
		Keys: [][]byte{ticketKey}, Control: n.control(), State: n.state, Leader: n.w.group.leaderKnown,
		Rank: n.rank, Peers: (*fakePeers)(n), Campaign: func() error { return n.w.group.campaign(n.id) }, Log: n.log(),
	}

	n.w.mu.Unlock()
	n.w.peersChanged()
	n.w.group.ensureLeader()
	done := n.done

	n.w.runs.Go(func() {
		defer close(done)
		if err := l.Run(ctx, func() {}); err != nil {
			n.w.t.Errorf("Run of %s: %v", n.id[:1], err)
		}
	})
}

func (n *testNode) log() *slog.Logger { return slog.New(cmp.Or(n.logHandler, slog.DiscardHandler)) }

// stop shuts the node down gracefully.
func (n *testNode) stop() {
	n.cancel()
	<-n.done
	n.w.mu.Lock()
	n.dead = true
	n.w.mu.Unlock()
	n.w.group.nodeLost(n.id)
	n.w.peersChanged()
}

// kill simulates SIGKILL of the main process. Its guardians notice and continue on their own.
func (n *testNode) kill() {
	n.w.mu.Lock()
	n.dead = true
	n.w.mu.Unlock()
	n.starter.orphan()
	n.w.group.nodeLost(n.id)
	n.w.peersChanged()
	n.cancel()
}

// crash simulates the loss of the machine.
func (n *testNode) crash() {
	n.w.mu.Lock()
	n.dead = true
	n.w.mu.Unlock()
	n.starter.crash()
	n.w.group.nodeLost(n.id)
	n.w.peersChanged()
	n.cancel()
}

func (n *testNode) runHook(ctx context.Context, command string, env []string) error {
	if n.hook == nil {
		return nil
	}
	return n.hook(ctx, command, env)
}

func (n *testNode) mute(on bool) { n.w.set(func() { n.muted = on }) }

func (n *testNode) rank() int {
	ids := make([]string, 0, 3)
	for _, o := range n.w.list() {
		if o.id != n.w.group.leaderKnown() {
			ids = append(ids, o.id)
		}
	}
	return slices.Index(ids, n.id)
}

func (c *testCluster) list() []*testNode {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []*testNode
	for _, n := range c.nodes {
		out = append(out, n)
	}
	slices.SortFunc(out, func(a, b *testNode) int { return compareIDs(a.id, b.id) })
	return out
}

func compareIDs(a, b string) int {
	switch {
	case a < b:
		return -1
	case a > b:
		return 1
	}
	return 0
}

func (n *testNode) state(legion string) lord.State { return n.fsm.State(legion) }

// partition drops all traffic from one node to another, in that direction only.
func (c *testCluster) partition(from, to *testNode) {
	c.mu.Lock()
	c.partitions[[2]string{from.id, to.id}] = true
	c.mu.Unlock()
}

func (c *testCluster) isolate(n *testNode) {
	for _, o := range c.list() {
		if o != n {
			c.partition(n, o)
			c.partition(o, n)
		}
	}
	c.group.nodeLost(n.id)
}

func (c *testCluster) heal() {
	c.mu.Lock()
	clear(c.partitions)
	c.mu.Unlock()
}

func (c *testCluster) reachable(from, to string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.partitions[[2]string{from, to}]
}

func (c *testCluster) peersChanged() {
	for _, n := range c.list() {
		n.mu.Lock()
		close(n.peersCh)
		n.peersCh = make(chan struct{})
		n.mu.Unlock()
	}
}

// fakePeers is the PeerSource of a testNode.
type fakePeers testNode

func (p *fakePeers) LiveMembers() []host.Member {
	n := (*testNode)(p)
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	var out []host.Member

	for _, o := range n.w.nodes {
		alive := !o.dead || o.deathUndetected
		control := host.Voter
		if o.client {
			control = host.Nonvoter
		}
		out = append(out, host.Member{ID: o.id, Name: o.id[:1], Incarnation: o.incarnation, Alive: alive, Control: control})
	}

	slices.SortFunc(out, func(a, b host.Member) int { return strings.Compare(a.ID, b.ID) })
	return out
}

func (p *fakePeers) Changed() <-chan struct{} {
	n := (*testNode)(p)
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.peersCh
}

// wantLord fails the test unless n becomes lord within the given time.
func (c *testCluster) wantLord(n *testNode, within time.Duration) {
	c.t.Helper()
	end := time.Now().Add(within)
	for n.isDead() || !n.legion.IsLord() {
		if time.Now().After(end) {
			c.t.Fatalf("at %v: %s is not lord within %v; state %+v", time.Since(c.start), n.id[:1], within, n.fsm.State("blue"))
		}
		time.Sleep(5 * time.Millisecond)
	}
	time.Sleep(50 * time.Millisecond) // let its workload start
}

func (c *testCluster) wantNoLord(during time.Duration, nodes ...*testNode) {
	c.t.Helper()
	end := time.Now().Add(during)
	for time.Now().Before(end) {
		for _, n := range nodes {
			if n.legion.IsLord() {
				c.t.Fatalf("at %v: %s is lord, want no lord", time.Since(c.start), n.id[:1])
			}
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// wantStableLord fails the test unless n stays lord of the same epoch for the given time.
func (c *testCluster) wantStableLord(n *testNode, during time.Duration) {
	c.t.Helper()
	epoch := n.fsm.State("blue").Epoch
	end := time.Now().Add(during)
	for time.Now().Before(end) {
		if s := n.fsm.State("blue"); !n.legion.IsLord() || s.Epoch != epoch {
			c.t.Fatalf("at %v: %s lost epoch %d, state %+v", time.Since(c.start), n.id[:1], epoch, s)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// inject commits a command that no node proposed.
func (c *testCluster) inject(cmd []byte) op.Result {
	r, ok := c.group.propose(c.group.leaderNow(), "", cmd)
	if !ok {
		c.t.Fatal("injected command was not committed: no leader or no majority")
	}
	return r
}
