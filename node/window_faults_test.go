package node

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/limiter"
	"github.com/cohortd/cohort/router"
)

var windowSeeds = flag.Int("window.seeds", 1, "number of random fault schedules for the sliding window test")

// admission is a request that was admitted and not refunded, as its client saw it.
type admission struct {
	sent, replied time.Duration
	cost          int
}

// busiestInterval returns the largest total cost of admissions whose requests and replies all lie within one period,
// and the start of that interval. It knows only what clients can observe, and shares no code with the limiter.
func busiestInterval(history []admission, period time.Duration) (most int, start time.Duration) {
	history = slices.SortedFunc(slices.Values(history), func(a, b admission) int { return cmp.Compare(a.sent, b.sent) })
	for i, first := range history {
		count, end := 0, first.sent+period
		for _, a := range history[i:] {
			if a.sent > end {
				break
			}
			if a.replied <= end {
				count += a.cost
			}
		}
		if count > most {
			most, start = count, first.sent
		}
	}
	return most, start
}

func TestBusiestIntervalCountsOnlyWholeExchanges(t *testing.T) {
	history := []admission{{19, 20, 1}, {0, 1, 1}, {9, 10, 1}, {10, 11, 2}, {11, 30, 1}, {18, 19, 1}}
	if most, start := busiestInterval(history, 10); most != 4 || start != 9 {
		t.Errorf("got a cost of %d from %d, want 4 from 9", most, start)
	}
}

// Clients send more than a limit admits to all nodes, while nodes are killed, paused, partitioned and restarted and the
// leader changes. No interval of one period may contain more than N admissions.
func TestNoIntervalExceedsTheLimitUnderRandomFaults(t *testing.T) {
	first, last := uint64(1), uint64(*windowSeeds)
	if *seed > 0 {
		first, last = *seed, *seed
	}
	for s := first; s <= last; s++ {
		t.Run(fmt.Sprint("seed ", s), func(t *testing.T) {
			runSim(t, func(w *simCluster) { newFaultSchedule(w, s).saturateWindow(s) })
		})
	}
}

// windowRules limits all requests together. Those for /refunded get status 204, which returns their cost.
func windowRules(n int, period time.Duration) func(*config.Config) {
	d, err := limiter.ParseDefinition(fmt.Sprintf("name=a,rate=%d/%v,unavailable=closed,refund-on=204", n, period))
	if err != nil {
		panic(err)
	}
	return func(c *config.Config) {
		c.Limits = []limiter.Definition{d}
		c.Rules = []router.Rule{
			{Chain: "route", Kind: router.KindRun, Action: "limit:a"},
			{Chain: "route", Kind: router.KindMatch, Test: "^/refunded", Action: "return:204"},
			{Chain: "route", Kind: router.KindRun, Action: "return:200"},
		}
	}
}

func (s *faultSchedule) saturateWindow(seed uint64) {
	n := int(math.Round(math.Pow(1000, s.rng.Float64())))
	switch seed % 20 {
	case 1:
		n = 1
	case 0:
		n = 1000
	}
	period := time.Duration(2+s.rng.IntN(7)) * time.Second
	s.rules = windowRules(n, period)
	s.net.Seed(s.rng.Uint64())
	// A period is measured on the leader's clock, so the clocks differ but none is faster than the checker's.
	s.all = s.startReady(3, withDisk, func(b *simMachine) { b.clock.SetRate(1 - 0.01*s.rng.Float64()) })
	s.net.Delay(time.Millisecond, time.Duration(s.rng.IntN(15))*time.Millisecond)

	clients := &windowClients{faultSchedule: s, statuses: map[int]int{}}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	rng := rand.New(rand.NewPCG(seed, 8))
	clients.running.Go(func() { clients.send(ctx, rng, n, period) })
	for end := time.Now().Add(25 * time.Second); time.Now().Before(end); {
		s.sleep(0, 3*time.Second)
		if s.rng.IntN(10) == 0 {
			s.restartAll()
		} else {
			s.injectTransientFault(true)
		}
	}
	s.healAll()
	healed := s.now()
	s.eventually(40*time.Second+period, "a request is admitted after the faults", func() bool { return clients.admittedSince(healed) })
	stop()
	clients.running.Wait()

	most, start := busiestInterval(clients.admitted, period)
	s.t.Logf("limit %d/%v: at most %d admissions in one period; responses by status: %v", n, period, most, clients.statuses)
	if most > n {
		s.t.Errorf("%d admissions between %v and %v, but the limit is %d; repeat with -seed %d", most, start, start+period, n, seed)
	}
}

// restartAll kills all nodes and starts them again from their disks.
func (s *faultSchedule) restartAll() {
	for _, b := range s.all {
		b.kill()
	}
	s.sleep(0, time.Second)
	for _, b := range s.all {
		b.start()
	}
}

// windowClients sends requests and records the responses.
type windowClients struct {
	*faultSchedule
	running sync.WaitGroup

	mu       sync.Mutex
	admitted []admission
	statuses map[int]int
}

// send sends about three times the limit, in bursts of random size, without waiting for responses.
func (c *windowClients) send(ctx context.Context, rng *rand.Rand, n int, period time.Duration) {
	const burstsPerPeriod = 60
	for ctx.Err() == nil {
		for range 1 + rng.IntN(1+6*n/burstsPerPeriod) {
			b, path := c.all[rng.IntN(len(c.all))], "/"
			if rng.IntN(5) == 0 {
				path = "/refunded"
			}
			c.running.Go(func() { c.request(b, path) })
		}
		time.Sleep(time.Duration(rng.Int64N(int64(2 * period / burstsPerPeriod))))
	}
}

func (c *windowClients) request(b *simMachine, path string) {
	node := b.running()
	if node == nil {
		return
	}
	resp, sent := httptest.NewRecorder(), c.now()
	node.Handler().ServeHTTP(resp, &http.Request{
		Method: http.MethodGet, URL: &url.URL{Path: path}, RequestURI: path, Header: http.Header{}, Body: http.NoBody, RemoteAddr: "192.0.2.1:1024",
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	c.statuses[resp.Code]++
	switch resp.Code {
	case http.StatusOK:
		c.admitted = append(c.admitted, admission{sent, c.now(), 1})
	case http.StatusNoContent, http.StatusTooManyRequests, http.StatusServiceUnavailable:
	default:
		c.t.Errorf("at %v: %s responded with status %d", c.now(), b.name, resp.Code)
	}
}

func (c *windowClients) admittedSince(t time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.admitted) > 0 && c.admitted[len(c.admitted)-1].sent >= t
}
