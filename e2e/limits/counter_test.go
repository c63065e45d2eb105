//go:build integration

package limits

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
)

// counterConfig increments a counter for every request, with a generous deadline, and returns the new value in X-N.
const counterConfig = `[cohort]
cache2 = name=c,items=1000
route-run = cacheinc:key=n,var=N,deadline=60s
route-run = addheader:X-N: ${N}
route-run = return:200
`

// TestCounterIsLinearizableUnderLeaderFaults has 256 clients increment one counter on three nodes while the cache
// leader is killed, paused and killed again. No acknowledged increment may be lost or applied twice, and the returned
// values must respect real-time order.
func TestCounterIsLinearizableUnderLeaderFaults(t *testing.T) {
	total, callers, faults := 20_000, 256, []func(*counterWorkload){(*counterWorkload).killLeader}
	if harness.IsLong(t) {
		total, faults = 100_000, []func(*counterWorkload){(*counterWorkload).killLeader, (*counterWorkload).pauseLeader, (*counterWorkload).killLeader}
	}
	c := harness.NewCluster(t, 3, counterConfig, nil)
	c.StartAll()

	c.WaitReady()
	f := &counterWorkload{Cluster: c, acked: make([][]ackedIncrement, 3), unacked: make([]int, 3)}
	start := time.Now()
	var running sync.WaitGroup

	for i := range callers {
		share := total / callers
		if i < total%callers {
			share++
		}
		running.Go(func() { f.runClient(i%3, share) })
	}

	for i, fault := range faults {
		share := int64(total * (2*i + 1) / (2*len(faults) + 1))
		harness.WaitUntil(t, fmt.Sprintf("%d increments", share), func() bool { return f.done.Load() >= share })
		fault(f)
		if f.done.Load() >= int64(total) {
			t.Errorf("all increments finished before fault %d did, so the fault was not tested", i+1)
		}
	}

	running.Wait()
	t.Logf("%d increments in %s; the leader was killed in %d of %d faults", total, time.Since(start).Round(time.Millisecond), f.killed, len(faults))
	a, err := c.Nodes[0].Cache(api.CacheRequest{Verb: "get", Key: "n"})
	if err != nil || a.Number == nil {
		t.Fatalf("get counter = %+v, %v", a, err)
	}
	f.check(total, *a.Number)
}

// ackedIncrement records one acknowledged increment: its result, when it was sent and received, and the node that
// served it.
type ackedIncrement struct {
	value          int64
	sent, received time.Time
	node           string
}

// counterWorkload runs concurrent increments against a cluster and records the results per node and the injected
// faults.
type counterWorkload struct {
	*harness.Cluster
	done   atomic.Int64
	killed int

	mu      sync.Mutex
	acked   [][]ackedIncrement
	unacked []int // increments that were sent but not acknowledged, per node
}

// runClient sends share increments to one node. It retries dial errors without counting them, because no request was
// sent.
func (w *counterWorkload) runClient(node, share int) {
	p := w.Nodes[node]
	client := http.Client{Timeout: 2 * time.Minute, Transport: &http.Transport{}} // a separate connection pool per client
	defer client.CloseIdleConnections()
	for share > 0 {
		sent := time.Now()
		value, err := postIncrement(&client, p.HTTP)
		var dial *net.OpError
		if errors.As(err, &dial) && dial.Op == "dial" {
			time.Sleep(20 * time.Millisecond)
			continue
		}

		share--
		w.done.Add(1)
		w.mu.Lock()
		if err != nil {
			w.unacked[node]++
		} else {
			w.acked[node] = append(w.acked[node], ackedIncrement{value, sent, time.Now(), p.Name})
		}

		w.mu.Unlock()
		if err != nil {
			time.Sleep(100 * time.Millisecond) // a dying process keeps accepting connections until it exits
		}
	}
}

// postIncrement sends one increment and returns the new value. It uses POST because net/http retries a GET on a broken
// connection.
func postIncrement(client *http.Client, addr string) (int64, error) {
	req, err := http.NewRequestWithContext(context.Background(), http.MethodPost, "http://"+addr+"/", nil)
	if err != nil {
		return 0, err
	}

	resp, err := client.Do(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		return 0, errors.New(resp.Status)
	}
	return strconv.ParseInt(resp.Header.Get("X-N"), 10, 64)
}

func cacheLeader(c *harness.Cluster) (p *harness.Node) {
	c.T.Helper()
	harness.WaitUntil(c.T, "the cache group has a leader", func() bool { p = c.Leader("cache"); return p != nil })
	return p
}

// killLeader kills the cache leader with SIGKILL and restarts it a second later.
func (w *counterWorkload) killLeader() {
	p := cacheLeader(w.Cluster)
	p.Kill()
	w.killed++
	time.Sleep(time.Second)
	p.Start()
	w.WaitReady()
}

// pauseLeader stops the cache leader long enough for another to be elected, and then resumes it.
func (w *counterWorkload) pauseLeader() {
	p := cacheLeader(w.Cluster)
	p.Signal(syscall.SIGSTOP)
	time.Sleep(4 * time.Second)
	p.Signal(syscall.SIGCONT)
	w.WaitReady()
}

func (w *counterWorkload) check(total int, final int64) {
	t := w.T
	t.Helper()
	var all []ackedIncrement
	unacked := 0

	for i, acked := range w.acked {
		t.Logf("%s: %d acknowledged, %d unacknowledged", w.Nodes[i].Name, len(acked), w.unacked[i])
		all = append(all, acked...)
		unacked += w.unacked[i]
		if len(acked) < total/4 {
			t.Errorf("%s acknowledged %d of %d increments, want at least a quarter", w.Nodes[i].Name, len(acked), total)
		}
	}

	if n := int64(len(all)); final < n || final > n+int64(unacked) {
		t.Errorf("counter = %d after %d acknowledged and %d unacknowledged increments", final, n, unacked)
	}
	if unacked > 256*w.killed || unacked > total/100 {
		t.Errorf("%d increments were not acknowledged; want 256 at most for each of %d kills, and at most one in 100 of %d", unacked, w.killed, total)
	}

	slices.SortFunc(all, func(a, b ackedIncrement) int { return int(a.value - b.value) })
	var first time.Time // earliest response with a greater value
	for i, now := range slices.Backward(all) {
		if i > 0 && all[i-1].value == now.value {
			t.Errorf("%s and %s both returned %d", all[i-1].node, now.node, now.value)
		}
		if !first.IsZero() && first.Before(now.sent) {
			t.Errorf("%s returned %d although a greater value was returned before the request was sent", now.node, now.value)
		}

		if first.IsZero() || now.received.Before(first) {
			first = now.received
		}
	}
}
