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

// counting answers every request with a number of its own, as long as it takes.
const counting = `[cohort]
cache2 = name=c,items=1000
route-run = cacheinc:key=n,var=N,deadline=60s
route-run = addheader:X-N: ${N}
route-run = return:200
`

// TestACounterUnderFire has 256 callers on three nodes increment one counter while the node that leads the caches
// is killed, frozen and killed again. No acknowledged increment is lost, none counts twice, and what was told
// is in the order of real time.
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
			t.Errorf("all increments were made before fault %d was over; it has shown nothing", i+1)
		}
	}
	running.Wait()
	t.Logf("%d increments in %s, the leader killed in %d of %d faults", total, time.Since(began).Round(time.Millisecond), f.killed, len(faults))
	a, err := c.nodes[0].cache(api.CacheRequest{Verb: "get", Key: "n"})
	if err != nil || a.Number == nil {
		t.Fatalf("the counter is %+v, %v", a, err)
	}
	f.check(total, *a.Number)
}

// increment is one that was acknowledged.
type increment struct {
	value      int64
	asked, got time.Time
	by         string
}

// fight is what the callers were told by each node, and what was done to the nodes.
type fight struct {
	*crew
	done   atomic.Int64
	killed int

	mu     sync.Mutex
	told   [][]increment
	doubts []int // increments that were sent and not acknowledged
}

// call makes a share of the increments on one node. A node that takes no connection is waited for: what was not sent
// is no increment.
func (f *fight) call(node, share int) {
	p := f.nodes[node]
	client := http.Client{Timeout: 2 * time.Minute, Transport: &http.Transport{}} // with connections of its own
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
			time.Sleep(100 * time.Millisecond) // a dying process takes connections to its end
		}
	}
}

// count asks once. POST, since a client sends a GET again by itself when its connection breaks.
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
	until(c.t, "the caches have a leader", func() bool { p = c.leader("cache"); return p != nil })
	return p
}

// kill is kill -9 of the leader, which comes back a second later.
func (f *fight) kill() {
	p := f.cacheLeader()
	p.kill()
	f.killed++
	time.Sleep(time.Second)
	p.start()
	f.ready()
}

// freeze stops the leader for long enough that another one is elected, and lets it go on.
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
		t.Logf("%s: %d acknowledged, %d not", f.nodes[i].name, len(told), f.doubts[i])
		all = append(all, told...)
		doubts += f.doubts[i]
		if len(told) < total/4 {
			t.Errorf("%s answered %d of %d increments, want a quarter at least", f.nodes[i].name, len(told), total)
		}
	}
	if n := int64(len(all)); final < n || final > n+int64(doubts) {
		t.Errorf("the counter holds %d after %d acknowledged increments and %d others", final, n, doubts)
	}
	if doubts > 256*f.killed || doubts > total/100 {
		t.Errorf("%d increments were not acknowledged; want 256 at most for each of %d kills, and at most one in 100 of %d", doubts, f.killed, total)
	}
	slices.SortFunc(all, func(a, b increment) int { return int(a.value - b.value) })
	var first time.Time // answer to any greater number
	for i := len(all) - 1; i >= 0; i-- {
		now := all[i]
		if i > 0 && all[i-1].value == now.value {
			t.Errorf("%s and %s were both told %d", all[i-1].by, now.by, now.value)
		}
		if !first.IsZero() && first.Before(now.asked) {
			t.Errorf("%s was told %d, although a greater number had been given out before it asked", now.by, now.value)
		}
		if first.IsZero() || now.got.Before(first) {
			first = now.got
		}
	}
}
