//go:build integration

package e2e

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
)

// counterConfig increments a counter for every request, with a generous deadline, and returns the new value in X-N.
const counting = `[cohort]
cache2 = name=c,items=1000
route-run = cacheinc:key=n,var=N,deadline=60s
route-run = addheader:X-N: ${N}
route-run = return:200
`

// TestCounterIsLinearizableUnderLeaderFaults has 256 clients increment one counter on three nodes while the cache
// leader is killed, paused and killed again. No acknowledged increment may be lost or applied twice, and the returned
// values must respect real-time order.
func TestACounterUnderFire(t *testing.T) {
	total, callers, faults := 20_000, 256, []func(*fight){(*fight).kill}
	if long {
		total, faults = 100_000, []func(*fight){(*fight).kill, (*fight).freeze, (*fight).kill}
	}
	c := newCrew(t, 3, counting, nil)
	c.startAll()
	c.ready()
	f := &fight{crew: c, told: make([][]increment, 3), doubts: make([]int, 3)}
	began := time.Now()
	var running sync.WaitGroup
	for i := range callers {
		share := total / callers
		if i < total%callers {
			share++
		}
		running.Go(func() { f.call(i%3, share) })
	}
	for i, fault := range faults {
		share := int64(total * (2*i + 1) / (2*len(faults) + 1))
		until(t, fmt.Sprintf("%d increments", share), func() bool { return f.done.Load() >= share })
		fault(f)
		if f.done.Load() >= int64(total) {
			t.Errorf("all increments finished before fault %d did, so the fault was not tested", i+1)
		}
	}
	running.Wait()
	t.Logf("%d increments in %s; the leader was killed in %d of %d faults", total, time.Since(began).Round(time.Millisecond), f.killed, len(faults))
	a, err := c.nodes[0].cache(api.CacheRequest{Verb: "get", Key: "n"})
	if err != nil || a.Number == nil {
		t.Fatalf("get counter = %+v, %v", a, err)
	}
	f.check(total, *a.Number)
}

// ackedIncrement records one acknowledged increment: its result, when it was sent and received, and the node that
// served it.
type increment struct {
	value      int64
	asked, got time.Time
	by         string
}

// counterWorkload runs concurrent increments against a cluster and records the results per node and the injected
// faults.
type fight struct {
	*crew
	done   atomic.Int64
	killed int

	mu     sync.Mutex
	told   [][]increment
	doubts []int // increments that were sent but not acknowledged, per node
}

// runClient sends share increments to one node. It retries dial errors without counting them, because no request was
// sent.
func (f *fight) call(node, share int) {
	p := f.nodes[node]
	client := http.Client{Timeout: 2 * time.Minute, Transport: &http.Transport{}} // a separate connection pool per client
	defer client.CloseIdleConnections()
	for share > 0 {
		asked := time.Now()
		value, err := count(&client, p.http)
		var dial *net.OpError
		if errors.As(err, &dial) && dial.Op == "dial" {
			time.Sleep(20 * time.Millisecond)
			continue
		}
		share--
		f.done.Add(1)
		f.mu.Lock()
		if err != nil {
			f.doubts[node]++
		} else {
			f.told[node] = append(f.told[node], increment{value, asked, time.Now(), p.name})
		}
		f.mu.Unlock()
		if err != nil {
			time.Sleep(100 * time.Millisecond) // a dying process keeps accepting connections until it exits
		}
	}
}

// postIncrement sends one increment and returns the new value. It uses POST because net/http retries a GET on a broken
// connection.
func count(client *http.Client, addr string) (int64, error) {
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

func (c *crew) cacheLeader() (p *proc) {
	c.t.Helper()
	until(c.t, "the cache group has a leader", func() bool { p = c.leader("cache"); return p != nil })
	return p
}

// killLeader kills the cache leader with SIGKILL and restarts it a second later.
func (f *fight) kill() {
	p := f.cacheLeader()
	p.kill()
	f.killed++
	time.Sleep(time.Second)
	p.start()
	f.ready()
}

// pauseLeader stops the cache leader long enough for another to be elected, and then resumes it.
func (f *fight) freeze() {
	p := f.cacheLeader()
	p.signal(syscall.SIGSTOP)
	time.Sleep(4 * time.Second)
	p.signal(syscall.SIGCONT)
	f.ready()
}

func (f *fight) check(total int, final int64) {
	t := f.t
	t.Helper()
	var all []increment
	doubts := 0
	for i, told := range f.told {
		t.Logf("%s: %d acknowledged, %d unacknowledged", f.nodes[i].name, len(told), f.doubts[i])
		all = append(all, told...)
		doubts += f.doubts[i]
		if len(told) < total/4 {
			t.Errorf("%s acknowledged %d of %d increments, want at least a quarter", f.nodes[i].name, len(told), total)
		}
	}
	if n := int64(len(all)); final < n || final > n+int64(doubts) {
		t.Errorf("counter = %d after %d acknowledged and %d unacknowledged increments", final, n, doubts)
	}
	if doubts > 256*f.killed || doubts > total/100 {
		t.Errorf("%d increments were not acknowledged; want 256 at most for each of %d kills, and at most one in 100 of %d", doubts, f.killed, total)
	}
	slices.SortFunc(all, func(a, b increment) int { return int(a.value - b.value) })
	var first time.Time // earliest response with a greater value
	for i := len(all) - 1; i >= 0; i-- {
		now := all[i]
		if i > 0 && all[i-1].value == now.value {
			t.Errorf("%s and %s both returned %d", all[i-1].by, now.by, now.value)
		}
		if !first.IsZero() && first.Before(now.asked) {
			t.Errorf("%s returned %d although a greater value was returned before the request was sent", now.by, now.value)
		}
		if first.IsZero() || now.got.Before(first) {
			first = now.got
		}
	}
}
