package cachefsm

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/internal/store"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/testenv/register"
)

var chaosSeeds = flag.Int("chaos.seeds", 5, "number of 1,000-operation histories to run with partitioned, frozen, slow and restarted nodes")

// stallableDisk is an in-memory store that survives a restart of its node. While it is stalled, writes block. A crash
// discards them.
type stallableDisk struct {
	*raft.InmemStore
	snapshots raft.SnapshotStore
	mu        sync.Mutex
	resume    chan struct{} // closed when the stall ends; nil if not stalled
	crashed   atomic.Bool
}

var errCrashed = errors.New("the machine has crashed")

func (d *stallableDisk) wait() error {
	d.mu.Lock()
	resume := d.resume
	d.mu.Unlock()
	if resume != nil {
		<-resume
	}
	if d.crashed.Load() {
		return errCrashed
	}
	return nil
}

func (d *stallableDisk) StoreLogs(ls []*raft.Log) error {
	if err := d.wait(); err != nil {
		return err
	}
	return d.InmemStore.StoreLogs(ls)
}

func (d *stallableDisk) SetUint64(key []byte, val uint64) error {
	if err := d.wait(); err != nil {
		return err
	}
	return d.InmemStore.SetUint64(key, val)
}

func (d *stallableDisk) setStalled(stalled bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case stalled && d.resume == nil:
		d.resume = make(chan struct{})
	case !stalled && d.resume != nil:
		close(d.resume)
		d.resume = nil
	}
}

// restoreCounter is a state machine that counts snapshot restores, both at startup and while running.
type restoreCounter struct {
	*cache.StateMachine
	count *atomic.Int64
}

func (r restoreCounter) Restore(from io.Reader) (func(), error) {
	r.count.Add(1)
	return r.StateMachine.Restore(from)
}

// chaosCluster is a three-node cluster whose nodes can be frozen, slowed, killed and restarted with their disks.
type chaosCluster struct {
	*testCluster
	random *rand.Rand
	disks  map[string]*stallableDisk

	starting, running atomic.Int64 // snapshot restores at startup and while running
	mu                sync.Mutex
	up                map[string]*testNode
}

func newChaosCluster(t *testing.T, seed uint64) *chaosCluster {
	f := &chaosCluster{random: rand.New(rand.NewPCG(seed, 1)), disks: map[string]*stallableDisk{}, up: map[string]*testNode{}}
	for _, id := range chaosNodeIDs {
		f.disks[id] = &stallableDisk{InmemStore: raft.NewInmemStore(), snapshots: store.NewMemorySnapshots()}
	}

	f.testCluster = startCluster(t, 3, func(o *Options) {
		d := f.disks[o.ID]
		o.SnapshotEvery, o.DetectLeaderExit = 40, true
		o.StateMachine = restoreCounter{o.StateMachine.(*cache.StateMachine), &f.running}
		o.faults = func(disk *store.Backends) { disk.LogStore, disk.StableStore, disk.Snapshots = d, d, d.snapshots }
	})

	maps.Copy(f.up, f.nodes)
	f.w.setLatency(f.randomDuration(time.Millisecond, 15*time.Millisecond)) // add latency, so that many messages are always in flight
	return f
}

var chaosNodeIDs = []string{"n1", "n2", "n3"}

// node returns the node id if it is running, or nil.
func (c *chaosCluster) node(id string) *testNode {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.up[id]
}

func (c *chaosCluster) set(id string, m *testNode) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.up[id] = m
}

// freeze blocks a node's network traffic and disk writes for d.
func (c *chaosCluster) freeze(id string, d time.Duration) {
	c.w.isolate(id)
	c.disks[id].setStalled(true)
	time.Sleep(d)
	c.disks[id].setStalled(false)
	c.w.heal()
}

// crash kills a node. Its blocked writes never reach the disk.
func (c *chaosCluster) crash(id string) {
	c.set(id, nil)
	c.w.isolate(id)
	disk := c.disks[id]
	disk.crashed.Store(true)
	disk.setStalled(false)
	c.kill(id)
	disk.crashed.Store(false)
}

// restart crashes a node and starts it again with the same disk after d.
func (c *chaosCluster) restart(id string, d time.Duration) {
	c.crash(id)
	time.Sleep(d)
	before := c.running.Load()
	m := c.start(id)
	more := c.running.Load() - before
	c.running.Add(-more)
	c.starting.Add(more)
	c.set(id, m)
}

func (c *chaosCluster) randomDuration(lo, hi time.Duration) time.Duration {
	return lo + time.Duration(c.random.Int64N(int64(hi-lo)))
}

// injectFault injects one random fault and then heals it. No fault may affect linearizability.
func (c *chaosCluster) injectFault() {
	victim, other := chaosNodeIDs[c.random.IntN(3)], chaosNodeIDs[c.random.IntN(3)]
	if leader := c.leader(); leader != nil && c.random.IntN(2) == 0 {
		victim = leader.id
	}

	switch c.random.IntN(9) {
	case 0:
		c.w.isolate(victim)
		time.Sleep(c.randomDuration(0, 3*time.Second))
	case 1:
		c.w.isolate(victim) // long enough for the other nodes to compact their logs
		time.Sleep(c.randomDuration(8*time.Second, 12*time.Second))
	case 2:
		c.w.blockOneWay(victim, other)
		time.Sleep(c.randomDuration(0, 3*time.Second))
	case 3, 4:
		c.freeze(victim, c.randomDuration(100*time.Millisecond, 4*time.Second))
	case 5:
		c.w.setSlowNode(victim, 500*time.Millisecond)
		time.Sleep(c.randomDuration(time.Second, 4*time.Second))
	case 6:
		c.restart(victim, c.randomDuration(0, 2*time.Second))
	case 7:
		if leader := c.leader(); leader != nil {
			_ = leader.g.TransferTo(c.ctx(2*time.Second), victim, "test")
		}
	case 8:
		c.disks[victim].setStalled(true) // a leader replicates an entry that its own log will lack
		time.Sleep(c.randomDuration(0, time.Second))
		c.restart(victim, c.randomDuration(0, time.Second))
	}

	c.w.setSlowNode("", 0)
	c.w.heal()
}

// history records about 1,000 operations by 16 clients on 6 keys. Each client uses three keys, so a key has at most 8
// clients.
func (c *chaosCluster) history(t *testing.T, seed uint64, stale bool) []porcupine.Operation {
	const clients, opsEach = 16, 63
	var mu sync.Mutex
	var all []porcupine.Operation
	start := time.Now()

	record := func(client int, in register.Input, out register.Output, call time.Duration) {
		back := time.Since(start)
		if out.Unknown {
			back = 24 * time.Hour
		}
		mu.Lock()
		defer mu.Unlock()
		all = append(all, porcupine.Operation{ClientId: client, Input: in, Call: int64(call), Output: out, Return: int64(back)})
	}

	var running sync.WaitGroup
	for client := range clients {
		random := rand.New(rand.NewPCG(seed, uint64(client)+100))
		running.Go(func() {
			for done := 0; done < opsEach; {
				time.Sleep(time.Duration(random.IntN([]int{20, 1500}[random.IntN(2)])+1) * time.Millisecond)
				m := c.node(chaosNodeIDs[client%3])
				if m == nil {
					continue
				}

				done++
				in := register.Input{
					Key:  fmt.Sprint("k", client/8*3+random.IntN(3)),
					Kind: []string{"add", "add", "get", "get", "get", "put", "del"}[random.IntN(7)], Arg: random.Int64N(1000),
				}

				call := time.Since(start)
				if out, happened := runOp(t, m, in, !stale); happened {
					record(client, in, out, call)
				}
			}
		})
	}

	done := make(chan struct{})
	go func() { running.Wait(); close(done) }()
	for over := false; !over; {
		select {
		case <-done:
			over = true
		case <-time.After(c.randomDuration(0, time.Second)):
			c.injectFault()
		}
	}

	c.waitLeader()
	for _, id := range chaosNodeIDs { // add a final read on every node to the history
		for k := range 6 {
			in := register.Input{Key: fmt.Sprint("k", k), Kind: "get"}
			call := time.Since(start)
			res := c.read(id, cache.Get("c", in.Key), true)
			record(clients, in, register.Output{Value: res.Num, Missing: res.Code == op.NotFound}, call)
		}
	}

	c.waitSameIndex()
	c.wantEqual()
	c.w.setLatency(0)
	c.stop()
	return all
}

// wantEqual checks that all nodes have the same items and client sessions.
func (c *chaosCluster) wantEqual() {
	c.t.Helper()
	var first string
	for _, id := range chaosNodeIDs {
		m := c.nodes[id].g.fsm
		all := fmt.Sprintf("%+v", m.read(cache.List()))
		for k := range 6 {
			all += fmt.Sprintf("%+v", m.read(cache.Get("c", fmt.Sprint("k", k))))
		}

		m.mu.Lock() // a snapshot modifies the session table
		all += fmt.Sprintf("%v %x", m.at, written(m.sessions.snapshot()))
		m.mu.Unlock()
		if first == "" {
			first = all
		}

		if first != all {
			c.t.Errorf("n1 and %s have applied the same entries and differ", id)
		}
	}
}

func TestHistoriesAreLinearizableUnderChaos(t *testing.T) {
	var atStart, installed int64
	for seed := range uint64(*chaosSeeds) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			var h []porcupine.Operation
			synctest.Test(t, func(t *testing.T) {
				f := newChaosCluster(t, seed)
				h = f.history(t, seed, false)
				atStart, installed = atStart+f.starting.Load(), installed+f.running.Load()
			})

			unknown := 0
			for _, o := range h {
				if o.Output.(register.Output).Unknown {
					unknown++
				}
			}

			t.Logf("%d operations, %d with unknown outcome", len(h), unknown)
			if got := porcupine.CheckOperationsTimeout(register.Model, h, 2*time.Minute); got != porcupine.Ok {
				t.Errorf("history of %d operations: %s", len(h), got)
			}
			if len(h) < 500 {
				t.Errorf("only %d of 1,008 operations were recorded; too few for a meaningful check", len(h))
			}
		})
	}

	if !t.Failed() && (atStart == 0 || installed == 0) && *chaosSeeds > 3 {
		t.Errorf("%d snapshots were restored at startup and %d were installed; want some of both", atStart, installed)
	}
	t.Logf("%d snapshots were restored at startup and %d were installed", atStart, installed)
}

// Validates the checker: with local reads, it must reject at least one of the same histories.
func TestChaosCheckerDetectsStaleReads(t *testing.T) {
	for seed := range uint64(10) {
		var h []porcupine.Operation
		synctest.Test(t, func(t *testing.T) { h = newChaosCluster(t, seed).history(t, seed, true) })
		if porcupine.CheckOperationsTimeout(register.Model, h, 2*time.Minute) == porcupine.Illegal {
			return
		}
	}
	t.Error("no history with local reads was found to be stale")
}
