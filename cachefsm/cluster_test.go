package cachefsm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/sys/clock"
)

var kinds = FrameKinds{Apply: 1, Read: 2, Term: 3, Forget: 4}

// bubbleClock is a boot clock that follows the virtual time of a synctest bubble.
type bubbleClock struct{ start time.Time }

func (c bubbleClock) Now() clock.Reading {
	d := time.Since(c.start)
	return clock.Reading{Boot: d, Mono: d, Raw: d}
}

// testCluster is a cluster of Groups in one process.
type testCluster struct {
	t         testing.TB
	w         *testNetwork
	nodes     map[string]*testNode
	boot      uint64
	configure func(*Options)
}

type testNode struct {
	id     string
	g      *Group
	h      *testHost
	tab    *cache.StateMachine
	cancel context.CancelFunc
	done   chan error
	err    error
}

func newTestCluster(t testing.TB, configure func(*Options)) *testCluster {
	r := &testCluster{t: t, w: newTestNetwork(), nodes: map[string]*testNode{}, configure: configure}
	t.Cleanup(r.stop)
	return r
}

// startCluster starts n nodes, waits for a leader and defines a cache named c.
func startCluster(t testing.TB, n int, configure func(*Options)) *testCluster {
	r := newTestCluster(t, configure)
	var ids []string
	for i := range n {
		ids = append(ids, fmt.Sprintf("n%d", i+1))
	}

	for _, id := range ids {
		r.start(id)
	}
	if err := r.nodes["n1"].g.Bootstrap(ids); err != nil {
		t.Fatal(err)
	}

	r.waitLeader()
	r.do("n1", cache.Define(cache.Spec{Name: "c", Items: 100_000}))
	return r
}

func (c *testCluster) start(id string) *testNode {
	c.t.Helper()
	c.boot++
	m := &testNode{id: id, h: c.w.host(id), tab: cache.New(), done: make(chan error, 1)}
	o := Options{
		Name: "cache", ID: id, Incarnation: c.boot, Timeout: time.Second, StateMachine: m.tab, Streams: m.h, RPC: m.h, Kinds: kinds,
		Clock: bubbleClock{time.Now()}, WallStart: func() time.Time { return time.Unix(1_700_000_000, 0) }, OverlapWrites: true,
	}

	if c.configure != nil {
		c.configure(&o)
	}
	if o.Peers != nil && o.NodeName == nil {
		o.NodeName = peerName(o.Peers)
	}

	var err error
	if m.g, err = Open(o); err != nil {
		c.t.Fatalf("open %s: %v", id, err)
	}

	c.w.change(func() { m.h.group = m.g })
	var ctx context.Context
	ctx, m.cancel = context.WithCancel(context.Background())
	go func() { m.done <- m.g.Run(ctx, func() {}) }()
	c.nodes[id] = m
	return m
}

// peerName returns an Options.NodeName that agrees with peers, as a node's does. Otherwise the first leader would
// rename every member, and raft 1.7.3 has a harmless data race when an address changes: updateLastAppended reads the
// member's ID without the lock.
func peerName(peers PeerSource) func(id string) string {
	return func(id string) string {
		for _, p := range peers.Peers() {
			if p.ID == id {
				return p.Name
			}
		}
		return id
	}
}

// kill partitions a node and then stops it, so that it cannot transfer leadership.
func (c *testCluster) kill(id string) {
	c.w.isolate(id)
	m := c.nodes[id]
	delete(c.nodes, id)
	m.cancel()
	if m.err = <-m.done; m.err != nil && !errors.Is(m.err, errCrashed) {
		c.t.Errorf("Run of %s = %v", id, m.err)
	}

	c.w.change(func() {
		delete(c.w.hosts, id)
		for way := range c.w.cut {
			if way[0] == id || way[1] == id {
				delete(c.w.cut, way)
			}
		}
	})
}

func (c *testCluster) stop() {
	c.w.heal()
	var wg sync.WaitGroup
	for _, m := range c.nodes {
		wg.Go(func() {
			m.cancel()
			if m.err = <-m.done; m.err != nil {
				c.t.Errorf("Run of %s = %v", m.id, m.err)
			}
		})
	}
	wg.Wait()
	clear(c.nodes)
}

// eventually polls ok for up to a minute.
func eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !ok(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out after a minute waiting until %s", what)
		}
	}
}

// leader returns the current leader, or nil.
func (c *testCluster) leader() *testNode {
	for _, m := range c.nodes {
		if _, ok := m.g.Leading(); ok {
			return m
		}
	}
	return nil
}

// waitLeader waits until there is a leader and all nodes that it can reach know it.
func (c *testCluster) waitLeader() (leader *testNode) {
	c.t.Helper()
	eventually(c.t, "all nodes know the same leader", func() bool {
		if leader = c.leader(); leader == nil {
			return false
		}

		for _, m := range c.nodes {
			if cut, _ := c.w.isBlocked(leader.id, m.id); !cut && m.g.Leader() != leader.id {
				return false
			}
		}
		return true
	})
	return leader
}

// waitSameIndex waits until all nodes have the same applied index.
func (c *testCluster) waitSameIndex() {
	c.t.Helper()
	time.Sleep(time.Millisecond) // a command can return before the leader's raft has advanced its applied index
	eventually(c.t, "all nodes have the same applied index", func() bool {
		seen := map[uint64]bool{}
		for _, m := range c.nodes {
			seen[m.g.raft.AppliedIndex()] = true
		}
		return len(seen) == 1
	})
	time.Sleep(time.Millisecond) // let the FSM goroutine catch up with raft's applied index
}

// follower returns a node that is not the leader.
func (c *testCluster) follower() *testNode {
	leader := c.waitLeader()
	ids := []string{}
	for id := range c.nodes {
		if id != leader.id {
			ids = append(ids, id)
		}
	}
	return c.nodes[slices.Min(ids)]
}

func (c *testCluster) transfer(to string) {
	c.t.Helper()
	eventually(c.t, "leadership is transferred to "+to, func() bool {
		leader := c.leader()
		if leader == nil {
			return false
		}
		if leader.id == to {
			return true
		}

		_ = leader.g.TransferTo(c.ctx(5*time.Second), to, "test")
		return false
	})
	c.waitLeader()
}

// ctx returns a context that expires after d. Test cleanup cancels it.
func (c *testCluster) ctx(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	c.t.Cleanup(cancel)
	return ctx
}

func (c *testCluster) do(id string, o []byte) op.Result {
	c.t.Helper()
	res, err := c.nodes[id].g.Do(c.ctx(30*time.Second), o)
	if err != nil {
		c.t.Fatalf("Do on %s = %v", id, err)
	}
	return res
}

func (c *testCluster) read(id string, o []byte, fresh bool) op.Result {
	c.t.Helper()
	res, err := c.nodes[id].g.Read(c.ctx(30*time.Second), o, fresh)
	if err != nil {
		c.t.Fatalf("Read on %s = %v", id, err)
	}
	return res
}

func inc(key string) []byte { return cache.Math("c", key, cache.Inc, 1, 0) }

// counterResults collects the results of concurrent increments of one counter.
type counterResults struct {
	mu      sync.Mutex
	got     []int64
	unknown int // ops that may or may not have been applied
	refused int // ops that were certainly not applied
}

func (c *counterResults) record(res op.Result, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case errors.Is(err, ErrOutcomeUnknown):
		c.unknown++
	case err != nil:
		c.refused++
	default:
		c.got = append(c.got, res.Num)
	}
}

// check verifies the collected results against the counter's final value.
func (c *counterResults) check(t testing.TB, final int64) {
	t.Helper()
	slices.Sort(c.got)
	for i := 1; i < len(c.got); i++ {
		if c.got[i] == c.got[i-1] {
			t.Fatalf("two increments returned %d", c.got[i])
		}
	}
	if n := int64(len(c.got)); final < n || final > n+int64(c.unknown) {
		t.Fatalf("counter = %d after %d acknowledged increments and %d with unknown outcome", final, n, c.unknown)
	}
}

// manualClock is a clock that the test sets.
type manualClock struct{ boot time.Duration }

func (c *manualClock) Now() clock.Reading {
	return clock.Reading{Boot: c.boot, Mono: c.boot, Raw: c.boot}
}
