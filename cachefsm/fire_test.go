package cachefsm

import (
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
)

var fireSeeds = flag.Int("fire.seeds", 20, "number of 1,000-operation histories to run with partitioned, frozen, slow and restarted nodes")

// stallableDisk is an in-memory store that survives a restart of its node. While it is stalled, writes block.
type keptDisk struct {
	*raft.InmemStore
	snapshots *memorySnapshots
	mu        sync.Mutex
	still     chan struct{} // closed when the stall ends; nil if not stalled
}

func (d *keptDisk) wait() {
	d.mu.Lock()
	still := d.still
	d.mu.Unlock()
	if still != nil {
		<-still
	}
}

func (d *keptDisk) StoreLogs(ls []*raft.Log) error {
	d.wait()
	return d.InmemStore.StoreLogs(ls)
}

func (d *keptDisk) SetUint64(key []byte, val uint64) error {
	d.wait()
	return d.InmemStore.SetUint64(key, val)
}

func (d *keptDisk) stand(still bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case still && d.still == nil:
		d.still = make(chan struct{})
	case !still && d.still != nil:
		close(d.still)
		d.still = nil
	}
}

// restoreCounter is a state machine that counts snapshot restores, both at startup and while running.
type restored struct {
	*cache.Table
	count *atomic.Int64
}

func (r restored) Restore(from io.Reader) (func(), error) {
	r.count.Add(1)
	return r.Table.Restore(from)
}

// chaosCluster is a three-node cluster whose nodes can be frozen, slowed, killed and restarted with their disks.
type fire struct {
	*rig
	random *rand.Rand
	disks  map[string]*keptDisk

	starting, running atomic.Int64 // snapshot restores at startup and while running
	mu                sync.Mutex
	up                map[string]*member
}

func newFire(t *testing.T, seed uint64) *fire {
	f := &fire{random: rand.New(rand.NewPCG(seed, 1)), disks: map[string]*keptDisk{}, up: map[string]*member{}}
	for _, id := range fireIDs {
		f.disks[id] = &keptDisk{InmemStore: raft.NewInmemStore(), snapshots: newMemorySnapshots()}
	}
	f.rig = cluster(t, 3, func(o *Options) {
		d := f.disks[o.ID]
		o.SnapshotEvery = 40
		o.Table = restored{o.Table.(*cache.Table), &f.running}
		o.faults = func(disk *disk) { disk.logs, disk.stable, disk.snapshots = d, d, d.snapshots }
	})
	for id, m := range f.nodes {
		f.up[id] = m
	}
	f.w.pace(f.between(time.Millisecond, 15*time.Millisecond)) // add latency, so that many messages are always in flight
	return f
}

var fireIDs = []string{"n1", "n2", "n3"}

// node returns the node id if it is running, or nil.
func (f *fire) node(id string) *member {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.up[id]
}

func (f *fire) set(id string, m *member) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.up[id] = m
}

// freeze blocks a node's network traffic and disk writes for d.
func (f *fire) freeze(id string, d time.Duration) {
	f.w.cutOff(id)
	f.disks[id].stand(true)
	time.Sleep(d)
	f.disks[id].stand(false)
	f.w.heal()
}

// restart kills a node and starts it again with the same disk after d.
func (f *fire) restart(id string, d time.Duration) {
	f.set(id, nil)
	f.kill(id)
	time.Sleep(d)
	before := f.running.Load()
	m := f.start(id)
	more := f.running.Load() - before
	f.running.Add(-more)
	f.starting.Add(more)
	f.set(id, m)
}

func (f *fire) between(least, most time.Duration) time.Duration {
	return least + time.Duration(f.random.Int64N(int64(most-least)))
}

// injectFault injects one random fault and then heals it. No fault may affect linearizability.
func (f *fire) fault() {
	victim, other := fireIDs[f.random.IntN(3)], fireIDs[f.random.IntN(3)]
	if led := f.leader(); led != nil && f.random.IntN(2) == 0 {
		victim = led.id
	}
	switch f.random.IntN(8) {
	case 0:
		f.w.cutOff(victim)
		time.Sleep(f.between(0, 3*time.Second))
	case 1:
		f.w.cutOff(victim) // long enough for the other nodes to compact their logs
		time.Sleep(f.between(8*time.Second, 12*time.Second))
	case 2:
		f.w.cutOneWay(victim, other)
		time.Sleep(f.between(0, 3*time.Second))
	case 3, 4:
		f.freeze(victim, f.between(100*time.Millisecond, 4*time.Second))
	case 5:
		f.w.lag(victim, 500*time.Millisecond)
		time.Sleep(f.between(time.Second, 4*time.Second))
	case 6:
		f.restart(victim, f.between(0, 2*time.Second))
	case 7:
		if led := f.leader(); led != nil {
			_ = led.g.TransferTo(f.ctx(2*time.Second), victim)
		}
	}
	f.w.lag("", 0)
	f.w.heal()
}

// history records about 1,000 operations by 16 clients on 6 keys. Each client uses three keys, so a key has at most 8
// clients.
func (f *fire) history(t *testing.T, seed uint64, stale bool) []porcupine.Operation {
	const clients, opsEach = 16, 63
	var mu sync.Mutex
	var all []porcupine.Operation
	began := time.Now()
	note := func(client int, in asked, out told, call time.Duration) {
		back := time.Since(began)
		if out.unknown {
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
				m := f.node(fireIDs[client%3])
				if m == nil {
					continue
				}
				done++
				in := asked{
					key:  fmt.Sprint("k", client/8*3+random.IntN(3)),
					kind: []string{"add", "add", "get", "get", "get", "put", "del"}[random.IntN(7)], arg: random.Int64N(1000),
				}
				call := time.Since(began)
				if out, happened := ask(t, m, in, !stale); happened {
					note(client, in, out, call)
				}
			}
		})
	}
	ended := make(chan struct{})
	go func() { running.Wait(); close(ended) }()
	for over := false; !over; {
		select {
		case <-ended:
			over = true
		case <-time.After(f.between(0, time.Second)):
			f.fault()
		}
	}
	f.waitLeader()
	for _, id := range fireIDs { // add a final read on every node to the history
		for k := range 6 {
			in := asked{key: fmt.Sprint("k", k), kind: "get"}
			call := time.Since(began)
			res := f.read(id, cache.Get("c", in.key), true)
			note(clients, in, told{value: res.Num, missing: res.Code == op.NotFound}, call)
		}
	}
	f.sameIndex()
	f.wantEqual()
	f.w.pace(0)
	f.stop()
	return all
}

// wantEqual checks that all nodes have the same items and client sessions.
func (f *fire) wantEqual() {
	f.t.Helper()
	var first string
	for _, id := range fireIDs {
		m := f.nodes[id].g.machine
		all := fmt.Sprintf("%+v", m.read(cache.List()))
		for k := range 6 {
			all += fmt.Sprintf("%+v", m.read(cache.Get("c", fmt.Sprint("k", k))))
		}
		m.mu.Lock() // a snapshot modifies the session table
		all += fmt.Sprintf("%v %x", m.at, m.sessions.snapshot()(nil))
		m.mu.Unlock()
		if first == "" {
			first = all
		}
		if first != all {
			f.t.Errorf("n1 and %s have applied the same entries and differ", id)
		}
	}
}

func TestHistoriesUnderFire(t *testing.T) {
	var atStart, installed int64
	for seed := range uint64(*fireSeeds) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			var h []porcupine.Operation
			synctest.Test(t, func(t *testing.T) {
				f := newFire(t, seed)
				h = f.history(t, seed, false)
				atStart, installed = atStart+f.starting.Load(), installed+f.running.Load()
			})
			unknown := 0
			for _, o := range h {
				if o.Output.(told).unknown {
					unknown++
				}
			}
			t.Logf("%d operations, %d with unknown outcome", len(h), unknown)
			if got := porcupine.CheckOperationsTimeout(register, h, 2*time.Minute); got != porcupine.Ok {
				t.Errorf("history of %d operations: %s", len(h), got)
			}
			if len(h) < 500 {
				t.Errorf("only %d of 1,008 operations were recorded; too few for a meaningful check", len(h))
			}
		})
	}
	if !t.Failed() && (atStart == 0 || installed == 0) && *fireSeeds > 3 {
		t.Errorf("%d snapshots were restored at startup and %d were installed; want some of both", atStart, installed)
	}
	t.Logf("%d snapshots were restored at startup and %d were installed", atStart, installed)
}

// Validates the checker: with local reads, it must reject at least one of the same histories.
func TestFireFindsStaleReads(t *testing.T) {
	for seed := range uint64(10) {
		var h []porcupine.Operation
		synctest.Test(t, func(t *testing.T) { h = newFire(t, seed).history(t, seed, true) })
		if porcupine.CheckOperationsTimeout(register, h, 2*time.Minute) == porcupine.Illegal {
			return
		}
	}
	t.Error("no history with local reads was found to be stale")
}
