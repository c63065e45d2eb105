// Simulation harness: the cluster, which runs real nodes in virtual time on an in-memory network.

package node

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/jobs/cron"
	"github.com/cohortd/cohort/internal/testenv/memnet"
	"github.com/cohortd/cohort/legion"
)

var logs = flag.Bool("logs", false, "print what the nodes log")

const testSecret = "a secret of the tests, long enough"

// testKeys derives the cluster keys once, outside any synctest bubble, because the derivation is deliberately slow.
var testKeys = sync.OnceValue(func() *cluster.Keys {
	k, err := cluster.DeriveKeys(nil, testSecret, "", "test")
	if err != nil {
		panic(err)
	}
	return k
})

// simCluster is a set of simulated machines on an in-memory network. It continuously checks two invariants: there is at
// most one lord, and workloads of different epochs never overlap (see workloadLog).
type simCluster struct {
	t         *testing.T
	net       *memnet.Net
	log       *slog.Logger
	startTime time.Time
	workloads *workloadLog
	bubble    *watchedBubble
	runs      sync.WaitGroup
	disks     []string

	ignoreSIGTERM atomic.Bool  // simulated daemons exit only when they are killed
	kills         atomic.Int64 // nodes that were killed or have crashed
	snapshotEvery int          // see Deps
	logBudget     int64        // see Deps

	mu       sync.Mutex
	machines []*simMachine // machine i is at index i-1; modified only by the test goroutine

	expect     int           // cluster-expect for machines added afterwards
	opInterval time.Duration // pause between the increments of one caller
	opTimeout  time.Duration // timeout of one increment
	legion     legion.Config
	rules      func(*config.Config)
	job        func(b *simMachine, ctx context.Context, o cron.RunRequest) cron.RunResult // replaces cron job execution
}

// runSim runs f in parallel with other tests, with an empty cluster in virtual time.
func runSim(t *testing.T, f func(w *simCluster)) {
	t.Helper()
	t.Parallel()
	testKeys()
	synctest.Test(t, func(t *testing.T) { f(newSimCluster(t)) })
}

func newSimCluster(t *testing.T) *simCluster {
	w := &simCluster{t: t, net: memnet.New(t), startTime: time.Now(), expect: 3, opInterval: 250 * time.Millisecond, opTimeout: 2 * time.Second, log: slog.New(slog.DiscardHandler)}
	if *logs {
		w.log = slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelInfo}))
	}
	w.net.Delay(200*time.Microsecond, 300*time.Microsecond)
	w.legion = legion.Default()
	w.legion.Name, w.legion.Secret, w.legion.PreemptDelay = "blue", "a secret of the legion", 0
	w.workloads = &workloadLog{w: w, alive: map[string]map[*fakeGuardian]bool{}}

	w.bubble = newWatchedBubble(t)
	watchedBubbles.Store(w.bubble, nil)
	t.Cleanup(func() { watchedBubbles.Delete(w.bubble) }) // runs last, because a shutdown can be stuck too

	ctx, stop := context.WithCancel(context.Background())
	var watching sync.WaitGroup
	watching.Go(func() { w.watchLords(ctx) })
	t.Cleanup(func() {
		w.stopAll()
		w.runs.Wait()
		stop()
		watching.Wait()
		w.workloads.check()
		for _, dir := range w.disks {
			_ = os.RemoveAll(dir)
		}
	})
	return w
}

// now returns the virtual time since the test started, for messages.
func (c *simCluster) now() time.Duration { return time.Since(c.startTime) }

// watchLords polls all nodes and fails the test if more than one is lord. It also shows the watchdog that virtual
// time advances.
func (c *simCluster) watchLords(ctx context.Context) {
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			c.bubble.ticks.Add(1)
		case <-ctx.Done():
			return
		}
		if lords := c.lords(); len(lords) > 1 {
			c.t.Errorf("at %v: lords %v, want at most one", c.now(), lords)
		}
	}
}

// lords returns the names of the nodes that currently consider themselves lord.
func (c *simCluster) lords() []string {
	var names []string
	for _, b := range c.all() {
		if b.isLord() {
			names = append(names, b.name)
		}
	}
	return names
}

// add creates machine i without starting it. Its default valor is 10*i.
func (c *simCluster) add(i int, options ...machineOption) *simMachine {
	b := &simMachine{
		w: c, name: fmt.Sprintf("n%d", i), ip: fmt.Sprintf("10.0.%d.%d", i/250, i%250), id: fmt.Sprintf("00000000-0000-4000-8000-%012d", i),
		clock: memnet.NewClock(1, time.Duration(i)*time.Hour),
	}

	b.pausable = &pausableClock{Clock: b.clock}
	b.cfg = &config.Config{
		Node: b.name, Caches: []cache.Spec{{Name: "c", Items: 100_000}}, Legions: []legion.Config{c.legion},
		Cluster: cluster.Config{Name: "test", Node: b.name, Expect: c.expect, Secret: testSecret},

		DaemonUser: config.DaemonUser{Name: "node"}, // the node's own, whichever user runs the test
	}

	b.cfg.Legions[0].Valor = int64(10 * i)
	if c.rules != nil {
		c.rules(b.cfg)
	}
	for _, o := range options {
		o(b)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.machines = append(c.machines, b); len(c.machines) != i {
		panic("machines are numbered in order")
	}
	return b
}

// start creates and starts machines 1 to n.
func (c *simCluster) start(n int, options ...machineOption) []*simMachine {
	c.t.Helper()
	for i := range n {
		c.add(i+1, options...)
	}
	for _, b := range c.all() {
		b.start()
	}
	return c.all()
}

// all returns the machines in order.
func (c *simCluster) all() []*simMachine {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.machines)
}

// machine returns machine i, counting from 1.
func (c *simCluster) machine(i int) *simMachine { return c.all()[i-1] }

// startReady starts n machines and waits until they form a cluster with a lord and a working cache.
func (c *simCluster) startReady(n int, options ...machineOption) []*simMachine {
	c.t.Helper()
	all := c.start(n, options...)
	c.wantLord(20*time.Second, all[n-1])
	c.eventually(10*time.Second, "all are voters of both groups", func() bool { return c.voters(all...) == n })
	return all
}

// joinList returns the value of cluster-join, which is the same on every machine.
func (c *simCluster) joinList() []string {
	var list []string
	for _, b := range c.all() {
		list = append(list, b.ip+":7400")
	}
	return list
}

// dropAnnouncements turns the loss of all legion announcements on or off. Other traffic is unaffected.
func (c *simCluster) dropAnnouncements(on bool) {
	for _, b := range c.all() {
		b.mu.Lock()
		b.dropAnnouncements = on
		b.mu.Unlock()
	}
}

func (c *simCluster) stopAll() {
	c.net.Heal()
	var wg sync.WaitGroup
	for _, b := range c.live() {
		wg.Go(b.stop)
	}
	wg.Wait()
}

// live returns the machines whose node is running.
func (c *simCluster) live() []*simMachine {
	return slices.DeleteFunc(c.all(), func(b *simMachine) bool { return b.running() == nil })
}

// others returns the live machines except the given ones.
func (c *simCluster) others(not ...*simMachine) []*simMachine {
	return slices.DeleteFunc(c.live(), func(b *simMachine) bool { return slices.Contains(not, b) })
}

// leader returns the live machine that considers itself the leader of group, or nil unless there is exactly one.
func (c *simCluster) leader(group string) (leads *simMachine) {
	for _, b := range c.live() {
		n := b.running()
		g := n.control
		if group == "cache" {
			g = n.cache
		}

		if _, ok := g.Leading(); !ok {
			continue
		}
		if leads != nil {
			return nil
		}
		leads = b
	}
	return leads
}

// voters returns the number of voters that all given nodes see in both groups. It returns -1 if the numbers differ or a
// node lacks the test cache or the cluster ID.
func (c *simCluster) voters(all ...*simMachine) int {
	count := -1
	for _, b := range all {
		control, _ := b.running().control.Members()
		data, _ := b.running().cache.Members()
		r, err := b.running().cache.Read(context.Background(), cache.Get("c", ""), false)
		if err != nil || r.Code == op.NoCache || // nodes create the cache as soon as they can write
			len(control) != len(data) || count >= 0 && len(control) != count {
			return -1
		}
		if b.running().id.Cluster() == "" {
			return -1
		}
		count = len(control)
	}
	return count
}

// eventually polls holds in virtual time, and fails the test if it is not true within the given time.
func (c *simCluster) eventually(within time.Duration, what string, holds func() bool) {
	c.t.Helper()
	for until := time.Now().Add(within); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(until) {
			c.t.Fatalf("at %v: timed out after %v waiting until %s\n%s", c.now(), within, what, c.state())
		}
	}
}

// wantLord waits until b is lord and its workload has started.
func (c *simCluster) wantLord(within time.Duration, b *simMachine) {
	c.t.Helper()
	c.eventually(within, b.name+" is lord", b.isLord)
	time.Sleep(30 * time.Millisecond)
}

// wantNoLord checks that none of the given machines is lord for the given time.
func (c *simCluster) wantNoLord(during time.Duration, among ...*simMachine) {
	c.t.Helper()
	for until := time.Now().Add(during); time.Now().Before(until); time.Sleep(10 * time.Millisecond) {
		for _, b := range among {
			if b.isLord() {
				c.t.Fatalf("at %v: %s is lord, want no lord\n%s", c.now(), b.name, c.state())
			}
		}
	}
}

// wantStableLord checks that b remains lord, in the same epoch, for the given time.
func (c *simCluster) wantStableLord(during time.Duration, b *simMachine) {
	c.t.Helper()
	epoch := b.epoch()
	for until := time.Now().Add(during); time.Now().Before(until); time.Sleep(10 * time.Millisecond) {
		if !b.isLord() || b.epoch() != epoch {
			c.t.Fatalf("at %v: %s lost epoch %d\n%s", c.now(), b.name, epoch, c.state())
		}
	}
}

// state describes all nodes, for failure messages.
func (c *simCluster) state() string {
	var s strings.Builder
	for _, b := range c.all() {
		n := b.running()
		if n == nil {
			fmt.Fprintf(&s, "%s is off\n", b.name)
			continue
		}

		if b.blue() == nil {
			fmt.Fprintf(&s, "%s %s has no legion\n", b.name, b.id)
			continue
		}

		v, table := b.blue().View(), n.leases.State("blue")
		fmt.Fprintf(&s, "%s %s: lord %t, epoch %d %v by %s, best %s with %d of %d votes, cluster %q\n", b.name, b.id, b.isLord(),
			table.Epoch, table.Phase, table.Holder, v.Best, v.Votes, v.Quorum, n.control.ClusterID())
		for _, g := range []api.RaftGroup{n.groupStatus(n.control, "control"), n.groupStatus(n.cache, "cache")} {
			fmt.Fprintf(&s, "    %s led by %s in term %d, applied %d, voters %v, others %v\n", g.Name, cmp.Or(g.Leader, "none"), g.Term, g.AppliedIndex, g.Voters, g.NonVoters)
		}

		if v.Gate.Quorum > 0 {
			fmt.Fprintf(&s, "    gate %+v\n", v.Gate)
		}
		if n.cluster == nil {
			continue
		}

		for _, m := range n.cluster.Members() {
			fmt.Fprintf(&s, "    knows %s %s at %s, alive %t, fresh %t\n", m.Name, m.ID, m.Addr, m.Alive, m.Meta.NoState)
		}
	}
	return s.String()
}

func (c *simCluster) wantNoError(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// startLedByFirst starts three nodes of which n1 leads both groups and n3 is lord.
func (c *simCluster) startLedByFirst() (n1, n2, n3 *simMachine) {
	all := c.startReady(3, defaultQuorum)
	c.makeLeader("control", all[0])
	c.makeLeader("cache", all[0])
	time.Sleep(2 * time.Second)
	return all[0], all[1], all[2]
}

// makeLeader transfers the leadership of a raft group to the given machine.
func (c *simCluster) makeLeader(group string, to *simMachine) {
	c.t.Helper()
	c.eventually(20*time.Second, to.name+" leads the "+group+" group", func() bool {
		led := c.leader(group)
		if led == nil || led == to {
			return led == to
		}
		g := led.running().control
		if group == "cache" {
			g = led.running().cache
		}

		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = g.TransferTo(ctx, to.id, "test") // retried by eventually
		return false
	})
}

// currentLord returns the machine that considers itself lord, or nil.
func (c *simCluster) currentLord() *simMachine {
	for _, b := range c.all() {
		if b.isLord() {
			return b
		}
	}
	return nil
}

// inParallel calls do for all machines concurrently and waits for it.
func inParallel(all []*simMachine, do func(b *simMachine)) {
	var wg sync.WaitGroup
	for _, b := range all {
		wg.Go(func() { do(b) })
	}
	wg.Wait()
}
