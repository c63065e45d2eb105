package ratelimit

import (
	"bytes"
	"context"
	"encoding/binary"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// testGroup is a raft group without raft: it applies each op to its replicas at a time that the test controls.
type testGroup struct {
	*Client
	t        testing.TB
	replicas []*Replica // the first is the leader
	at       time.Duration
	wall     time.Time
	maxKeys  int
	log      [][]byte
}

func newTestGroup(t testing.TB) *testGroup {
	g := &testGroup{t: t, replicas: []*Replica{NewReplica()}, at: 16 * time.Hour, maxKeys: 1000}
	g.wall = time.Date(2026, 1, 30, 12, 0, 0, 0, time.UTC)
	g.Client = NewClient(g, g.replicas[0], nil)
	return g
}

func (g *testGroup) Do(_ context.Context, o []byte) (result op.Result, _ error) {
	g.log = append(g.log, o)
	for i, r := range g.replicas {
		r.Advance(g.at)
		got := r.Apply(uint64(len(g.log)), g.at, o)
		if i == 0 {
			result = got
		} else if got.Code != result.Code || got.Num != result.Num || !bytes.Equal(got.Bytes, result.Bytes) {
			g.t.Fatalf("op %d: replica %d returned %+v, the leader %+v", len(g.log), i, got, result)
		}
	}
	return result, nil
}

// pass advances cluster time and the wall clock.
func (g *testGroup) pass(d time.Duration) { g.at, g.wall = g.at+d, g.wall.Add(d) }

func (g *testGroup) check(key int, cost int64, rates ...Rate) Check {
	return Check{Limit: "api", Key: testKey(key), Rates: rates, Plans: testPlans, Cost: cost, MaxKeys: g.maxKeys, Now: g.wall}
}

func (g *testGroup) debit(checks ...Check) Decision {
	g.t.Helper()
	d, err := g.Debit(context.Background(), checks, Terms{})
	if err != nil {
		g.t.Fatal(err)
	}
	return d
}

// want debits one limit and checks the outcome and the remainder of its first rate.
func (g *testGroup) want(c Check, allowed bool, remaining int64) Decision {
	g.t.Helper()
	d := g.debit(c)
	if d.Allowed != allowed || d.Limits[0].Rates[0].Remaining != remaining {
		g.t.Fatalf("op %d: got %+v, want allowed %t with %d remaining", len(g.log), d, allowed, remaining)
	}
	return d
}

// testPlans are the plans in the checks of the tests.
var testPlans = Plans{}.Add("pro", []Rate{window(3200, time.Minute)}).Add("small", []Rate{window(3, time.Minute), {Kind: Concurrency, N: 2}})

func (c *Client) override(key int, rates []Rate) error {
	return c.Set(context.Background(), "api", Setting{Key: testKey(key), Override: rates})
}

func (c *Client) assign(key int, plan, label string) error {
	return c.Assign(context.Background(), "api", []Setting{{Key: testKey(key), Plan: plan, Label: label}})
}

// finish finishes a request, and refunds the cost of check i if bit i of refund is set.
func (g *testGroup) finish(d Decision, refund uint) {
	g.t.Helper()
	var costs []int64
	for i := 0; d.Receipt != nil && i < len(d.Receipt.debits); i++ {
		costs = append(costs, d.Receipt.debits[i].Cost*int64(1-refund>>i&1))
	}
	if err := g.Finish(context.Background(), d.Receipt, costs); err != nil {
		g.t.Fatal(err)
	}
}

// report submits a report of one request for each key, which acknowledges all fences.
func (g *testGroup) report(id, seq uint64, final bool, r Rate, keys ...int) op.Code {
	o := reportOp{id: id, seq: seq, seen: g.replicas[0].serial(), voters: 3, final: final, leaseEnd: calendarAt(g.wall.Add(allowanceLease))}
	o.limit, o.rates, o.maxKeys, o.cal = []byte("api"), []Rate{r}, g.maxKeys, calendarAt(g.wall)
	for _, key := range keys {
		o.admitted = append(o.admitted, keyCost{testKey(key), 1})
	}
	g.Salt(context.Background())
	result, _ := g.Do(context.Background(), o.encode())
	return result.Code
}

func testKey(n int) (k Key) {
	binary.LittleEndian.PutUint64(k[:], uint64(n))
	return k
}

func window(n int64, period time.Duration) Rate { return Rate{Window, n, period} }

func snapshotOf(t testing.TB, r *Replica) []byte {
	t.Helper()
	var b bytes.Buffer
	if err := r.Snapshot()(&b); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func restored(t testing.TB, snapshot []byte) *Replica {
	t.Helper()
	r := NewReplica()
	adopt, err := r.Restore(bytes.NewReader(snapshot))
	if err != nil {
		t.Fatal(err)
	}
	adopt()
	return r
}
