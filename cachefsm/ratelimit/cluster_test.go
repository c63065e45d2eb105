package ratelimit

import (
	"context"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// testCluster runs real clients and allowances on a log without raft, in virtual time. Each node has its own replica.
type testCluster struct {
	t       *testing.T
	start   time.Time
	rates   []Rate
	maxKeys int

	mu     sync.Mutex
	leader *Replica
	log    []logEntry
	nodes  []*testNode
}

type logEntry struct {
	at time.Duration
	op []byte // nil for a tick
}

// testNode is a node of a testCluster. The cluster's mutex guards the fields that set changes.
type testNode struct {
	*Client
	*testCluster
	allowances *Allowances
	rates      []Rate
	file       string
	stop       func()

	applied     int
	stalled     bool          // its replica applies nothing
	isolated    bool          // its ops are not committed either
	resultDelay time.Duration // between the commit of an op and its result
}

func runCluster(t *testing.T, rates []Rate, test func(c *testCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := &testCluster{t: t, start: time.Now(), rates: rates, maxKeys: 1000, leader: NewReplica()}
		go func() {
			for clock.Sleep(t.Context(), 250*time.Millisecond) {
				c.commit(nil)
			}
		}()
		test(c)
	})
}

func (c *testCluster) Now() clock.Reading {
	d := time.Since(c.start)
	return clock.Reading{Boot: d, Mono: d, Raw: d}
}

func (c *testCluster) commit(o []byte) (result op.Result) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.log = append(c.log, logEntry{time.Hour + time.Since(c.start), o})
	result = c.log[len(c.log)-1].apply(c.leader)
	c.replicate()
	return result
}

func (e logEntry) apply(r *Replica) op.Result {
	if r.Advance(e.at); e.op == nil {
		return op.Result{}
	}
	return r.Apply(0, e.at, e.op)
}

func (c *testCluster) replicate() {
	for _, n := range c.nodes {
		for ; !n.stalled && !n.isolated && n.applied < len(c.log); n.applied++ {
			c.log[n.applied].apply(n.replica)
		}
	}
}

// set changes the faults of nodes, once everything that is due has happened.
func (c *testCluster) set(change func()) {
	synctest.Wait()
	c.mu.Lock()
	change()
	c.replicate()
	c.mu.Unlock()
	synctest.Wait()
}

func (n *testNode) Do(ctx context.Context, o []byte) (op.Result, error) {
	for ctx.Err() == nil {
		n.testCluster.mu.Lock()
		isolated, delay := n.isolated, n.resultDelay
		n.testCluster.mu.Unlock()
		if isolated {
			clock.Sleep(ctx, 10*time.Millisecond)
			continue
		}

		if result := n.commit(o); delay == 0 || clock.Sleep(ctx, delay) {
			return result, nil
		}
	}
	return op.Result{}, ctx.Err()
}

// node starts a quiet node. file is the file of an earlier node, or empty.
func (c *testCluster) node(file string) *testNode {
	n := &testNode{testCluster: c, rates: c.rates, file: file}
	if file == "" {
		n.file = filepath.Join(c.t.TempDir(), "reports")
	}
	n.Client = NewClient(n, NewReplica(), nil)
	n.allowances = n.NewAllowances(AllowanceConfig{
		Limits: []Limit{{Name: "api", Rates: c.rates, Plans: testPlans, MaxKeys: c.maxKeys, Zone: time.UTC}}, Clock: c, Now: time.Now, Voters: func() int { return 3 }, File: n.file,
	})

	c.set(func() { c.nodes = append(c.nodes, n) })
	n.Salt(c.t.Context())
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { n.allowances.Run(ctx, func() {}) })
	n.stop = func() { cancel(); wg.Wait() }
	c.t.Cleanup(n.stop)
	synctest.Wait()
	return n
}

// busyNode starts a node that asks for an allowance at once, and keeps it for at least quietAfter.
func (c *testCluster) busyNode() *testNode {
	n := c.node("")
	n.becomeBusy()
	return n
}

func (n *testNode) becomeBusy() {
	for range busyAdmissions {
		n.allowances.Debited(n.checks(0, 1))
	}
	synctest.Wait()
}

func (n *testNode) isolate() { n.set(func() { n.isolated = true }) }
func (n *testNode) stall()   { n.set(func() { n.stalled = true }) }
func (n *testNode) heal()    { n.set(func() { n.isolated, n.stalled = false, false }) }

// crash stops the node without a final report.
func (n *testNode) crash() {
	n.isolate()
	n.stop()
}

func (n *testNode) checks(key int, cost int64) []Check {
	return []Check{{Limit: "api", Key: testKey(key), Rates: n.rates, Plans: testPlans, Cost: cost, MaxKeys: n.maxKeys, Now: time.Now().UTC()}}
}

// fromMemory sends up to limit requests to the allowance, and returns how many it admitted.
func (n *testNode) fromMemory(key, limit int) (admitted int) {
	for synctest.Wait(); admitted < limit; admitted++ {
		if _, ok := n.allowances.Admit(n.checks(key, 1)); !ok {
			break
		}
		synctest.Wait()
	}
	return admitted
}

func (n *testNode) debit(key int, cost int64) Decision {
	d, err := n.Debit(n.t.Context(), n.checks(key, cost), Terms{})
	if err != nil {
		n.t.Error(err)
	}
	return d
}

// exhaust debits a key until it is refused, and returns the number of admissions.
func (n *testNode) exhaust(key int) (admitted int) {
	for n.debit(key, 1).Allowed {
		admitted++
	}
	return admitted
}

func (n *testNode) peek(key int) RateStatus { return n.Peek(n.checks(key, 1)).Limits[0].Rates[0] }

func (c *testCluster) holders() (count int) {
	c.set(func() {
		if t := c.leader.state.table("api"); t != nil {
			count = len(t.holders)
		}
	})
	return count
}

func (c *testCluster) reports() (count int) {
	c.set(func() {
		count = len(slices.DeleteFunc(slices.Clone(c.log), func(e logEntry) bool { return e.op == nil || e.op[0] != kindReport }))
	})
	return count
}

func want[T comparable](c *testCluster, what string, got, want T) {
	c.t.Helper()
	if got != want {
		c.t.Errorf("at %v: %s: got %v, want %v", time.Since(c.start), what, got, want)
	}
}
