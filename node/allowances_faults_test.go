//go:build simulation

package node

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/limiter"
	"github.com/cohortd/cohort/router"
)

// Like TestNoIntervalExceedsTheLimitUnderRandomFaults, with nodes that admit most requests from memory. Each schedule has
// a window and a daily quota, alone and in one action, varying costs, every kind of fault, and a midnight.
func TestNoIntervalExceedsTheLimitWithAllowancesUnderRandomFaults(t *testing.T) {
	first, last := uint64(1), uint64(*windowSeeds)
	if *seed > 0 {
		first, last = *seed, *seed
	}
	for s := first; s <= last; s++ {
		t.Run(fmt.Sprint("seed ", s), func(t *testing.T) {
			t.Parallel()
			testKeys()
			synctest.Test(t, func(t *testing.T) {
				// Virtual time starts at midnight. The day passes before there is a cluster to simulate.
				midnight := 15*time.Second + time.Duration(rand.New(rand.NewPCG(s, 9)).Int64N(int64(25*time.Second)))
				time.Sleep(24*time.Hour - midnight)
				newAllowanceSchedule(newFaultSchedule(newSimCluster(t), s), midnight).run()
			})
		})
	}
}

// allowanceSchedule is a fault schedule with clients of two limits, named window and quota.
type allowanceSchedule struct {
	*faultSchedule
	limits   map[string]limiter.Definition
	period   time.Duration // of the window
	midnight time.Duration // since the start of the test
	running  sync.WaitGroup

	mu       sync.Mutex
	admitted map[limitedKey][]admission
	statuses map[int]int
	nodes    map[*Node]bool // all that have received a request
}

type limitedKey struct{ limit, key string }

func newAllowanceSchedule(f *faultSchedule, midnight time.Duration) *allowanceSchedule {
	s := &allowanceSchedule{
		faultSchedule: f, period: time.Duration(1+f.rng.IntN(8)) * time.Second, midnight: midnight,
		limits: map[string]limiter.Definition{}, admitted: map[limitedKey][]admission{}, statuses: map[int]int{}, nodes: map[*Node]bool{},
	}
	for name, rate := range map[string]string{
		"window": fmt.Sprintf("%d/%v", 64+s.rng.IntN(700), s.period), // an allowance of 1 to 11
		"quota":  fmt.Sprintf("%d/day", 1000+s.rng.IntN(20_000)),     // 1 to 5
	} {
		d, err := limiter.ParseDefinition(fmt.Sprintf("name=%s,rate=%s,key=$1,cost=$2,unavailable=closed", name, rate))
		if err != nil {
			s.t.Fatal(err)
		}
		s.limits[name] = d
	}
	s.rules = func(c *config.Config) {
		c.Limits = []limiter.Definition{s.limits["window"], s.limits["quota"]}
		for _, names := range limitActions {
			c.Rules = append(c.Rules, router.Rule{Chain: "route", Kind: router.KindMatch, Test: "^/" + names + "/(.*)/(.*)", Action: "limit:" + names})
		}
		c.Rules = append(c.Rules, router.Rule{Chain: "route", Kind: router.KindRun, Action: "return:200"})
	}
	return s
}

var limitActions = []string{"window", "quota", "window,quota"}

func (s *allowanceSchedule) run() {
	s.net.Seed(s.rng.Uint64())
	// A period is measured on the leader's clock, so the clocks differ but none is faster than the checker's.
	s.all = s.startReady(3, withDisk, func(b *simMachine) { b.clock.SetRate(1 - 0.01*s.rng.Float64()) })
	s.net.Delay(time.Millisecond, time.Duration(s.rng.IntN(10))*time.Millisecond)

	ctx, cancel := context.WithCancel(context.Background())
	stop := func() { cancel(); s.running.Wait() }
	defer stop()
	s.running.Go(func() { s.startClients(ctx, rand.New(rand.NewPCG(s.seed, 8))) })
	s.injectFaults()
	time.Sleep(max(s.midnight-s.now(), 0) + 3*time.Second)
	s.waitUntilAllAdmitFromMemory()
	stop()
	s.check()
}

// injectFaults injects each kind of fault once, in random order. Some outlast the lease of an allowance and one period.
func (s *allowanceSchedule) injectFaults() {
	long := 7*time.Second + s.period
	faults := []struct {
		name   string
		inject func(*simMachine)
	}{
		{"kill", func(b *simMachine) { b.kill(); s.sleep(0, 3*time.Second); b.start() }},
		{"kill all", func(*simMachine) { s.restartAll() }},
		{"stop", func(b *simMachine) { b.stop(); s.sleep(0, time.Second); b.start() }},
		{"upgrade", func(b *simMachine) { b.upgrade(time.Duration(s.rng.IntN(300)) * time.Millisecond) }},
		{"pause", s.pause},
		{"partition", func(b *simMachine) { s.net.Isolate(b.name); s.sleep(time.Second, long); s.net.Heal() }},
		{"new leader", func(b *simMachine) { s.makeLeader("cache", s.others(b)[0]) }},
		{"stalled replica", func(*simMachine) { s.stallReplica(long) }},
		{"any two", func(*simMachine) { s.injectTransientFault(true); s.injectTransientFault(true) }},
	}
	for _, i := range s.rng.Perm(len(faults)) {
		s.waitUntilAllAdmitFromMemory()
		s.sleep(0, 2*time.Second)
		b := s.all[s.rng.IntN(len(s.all))]
		if leader := s.leader("cache"); leader != nil && s.rng.IntN(2) == 0 {
			b = leader
		}
		s.logf("%s (%s)", faults[i].name, b.name)
		faults[i].inject(b)
	}
}

// waitUntilAllAdmitFromMemory waits for a leader, and for admissions from memory on each node.
func (s *allowanceSchedule) waitUntilAllAdmitFromMemory() {
	s.eventually(30*time.Second, "the cache group has a leader", func() bool { return s.leader("cache") != nil })
	var before []uint64
	for _, b := range s.all {
		before = append(before, b.fromMemory())
	}
	for i, b := range s.all {
		s.eventually(30*time.Second, b.name+" admits from memory", func() bool { return b.fromMemory() > before[i] })
	}
}

// stallReplica stalls the disk of a follower. Its operations are still committed and answered, but it does not apply them.
func (s *allowanceSchedule) stallReplica(upper time.Duration) {
	for attempt := range 5 { // an election can intervene
		s.waitUntilAllAdmitFromMemory()
		b := s.others(s.leader("cache"))[s.rng.IntN(2)]
		b.stallDisk()
		time.Sleep(300 * time.Millisecond)
		key, cost := fmt.Sprint("stalled", attempt), int(s.limits["quota"].Rates[0].N/2)
		committed := s.request(b, "quota", key, cost) == http.StatusOK
		s.sleep(time.Second, upper)
		state, err := b.running().limiter.Show(s.t.Context(), "quota", api.LimitKey{Key: key})
		b.resumeDisk()
		if committed && err == nil && state.Rates[0].Remaining > state.Rates[0].Limit-int64(cost) && !s.isAfterMidnight(key) {
			return
		}
	}
	s.t.Error("no follower had a debit committed that its replica did not apply")
}

// isAfterMidnight reports whether midnight has passed since the first admission of a key, which has reset its quota.
func (s *allowanceSchedule) isAfterMidnight(key string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.admitted[limitedKey{"quota", key}][0].sent < s.midnight && s.now() >= s.midnight
}

// startClients keeps all nodes busy with keys that are far below their limits, and starts a greedy client every 250 ms.
func (s *allowanceSchedule) startClients(ctx context.Context, rng *rand.Rand) {
	for i := 0; ctx.Err() == nil; i++ {
		for j := range 5 * len(s.all) {
			key := fmt.Sprint("cold", rng.IntN(5000))
			s.running.Go(func() { s.request(s.all[j%len(s.all)], "window,quota", key, 1) })
		}
		if i%4 == 0 {
			rng := rand.New(rand.NewPCG(rng.Uint64(), 0))
			s.running.Go(func() { s.exhaustKey(ctx, rng, fmt.Sprint("greedy", i)) })
		}
		time.Sleep(250 * time.Millisecond / 4)
	}
}

// exhaustKey tries to get more than the limit for one key. It alternates between requests that fit in an allowance, on
// all nodes, and one request for about as much as the client has left.
func (s *allowanceSchedule) exhaustKey(ctx context.Context, rng *rand.Rand, key string) {
	name := limitActions[rng.IntN(2)]
	d := s.limits[name]
	n, allowance := int(d.Rates[0].N), int(d.Allowance())
	send := func(b *simMachine, names string, cost int) { s.running.Go(func() { s.request(b, names, key, cost) }) }
	sleep := func(upper time.Duration) { time.Sleep(time.Duration(rng.Int64N(int64(upper)))) }
	sendSmall := func() {
		for range 1 + rng.IntN(4) {
			for _, b := range s.all {
				send(b, []string{name, name, "window,quota"}[rng.IntN(3)], max(allowance-rng.IntN(2)*rng.IntN(allowance), 1))
			}
			sleep(100 * time.Millisecond)
		}
	}
	for round := 0; round < 3 && ctx.Err() == nil; round++ {
		sendSmall()
		sleep([]time.Duration{time.Millisecond, time.Second, s.period}[rng.IntN(3)])
		if left := n - s.used(limitedKey{name, key}) + allowance - rng.IntN(3)*rng.IntN(2*allowance+1); left > 0 {
			send(s.all[rng.IntN(len(s.all))], name, min(left, n))
		}
		sleep([]time.Duration{10 * time.Millisecond, time.Second}[rng.IntN(2)])
		sendSmall()
	}
}

// used returns the cost that was admitted for a key in the last period of the window, or on the current day.
func (s *allowanceSchedule) used(k limitedKey) (cost int) {
	since := s.now() - s.period
	if k.limit == "quota" {
		since = 0
		if s.now() >= s.midnight {
			since = s.midnight
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range s.admitted[k] {
		if a.sent >= since {
			cost += a.cost
		}
	}
	return cost
}

// request sends one request and records its outcome. It returns the status, or 0 if the node is not running.
func (s *allowanceSchedule) request(b *simMachine, names, key string, cost int) int {
	node := b.running()
	if node == nil {
		return 0
	}
	path, resp, sent := fmt.Sprintf("/%s/%s/%d", names, key, cost), httptest.NewRecorder(), s.now()
	node.Handler().ServeHTTP(resp, &http.Request{
		Method: http.MethodGet, URL: &url.URL{Path: path}, RequestURI: path, Header: http.Header{}, Body: http.NoBody, RemoteAddr: "192.0.2.1:1024",
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.statuses[resp.Code]++
	s.nodes[node] = true
	switch resp.Code {
	case http.StatusOK:
		for name := range strings.SplitSeq(names, ",") {
			k := limitedKey{name, key}
			s.admitted[k] = append(s.admitted[k], admission{sent, s.now(), cost})
		}
	case http.StatusTooManyRequests, http.StatusServiceUnavailable:
	default:
		s.t.Errorf("at %v: %s responded to %s with status %d", s.now(), b.name, path, resp.Code)
	}
	return resp.Code
}

// check compares the admissions of each key with its limit, and verifies that the schedule could have found an excess.
func (s *allowanceSchedule) check() {
	const maxKills = 6       // in injectFaults
	full := map[string]int{} // number of keys that got their limit, less what killed nodes may have held
	compare := func(k limitedKey, what string, got int) {
		d := s.limits[k.limit]
		if n := int(d.Rates[0].N); got > n {
			s.t.Errorf("%s: key %s got %d, but the limit is %d; repeat with -seed %d", what, k.key, got, n, s.seed)
		} else if got >= n-maxKills*int(d.Allowance()) {
			full[k.limit]++
		}
	}
	for k, history := range s.admitted {
		if k.limit == "window" {
			most, start := busiestInterval(history, s.period)
			compare(k, fmt.Sprint("window from ", start), most)
			continue
		}
		before, after := 0, 0
		for _, a := range history {
			if a.replied < s.midnight {
				before += a.cost
			} else if a.sent >= s.midnight {
				after += a.cost
			}
		}
		compare(k, "quota before midnight", before)
		compare(k, "quota after midnight", after)
	}
	for name, d := range s.limits {
		var allowed, fromMemory uint64
		for node := range s.nodes {
			for _, l := range node.limiter.List() {
				if l.Name == name {
					allowed, fromMemory = allowed+l.Allowed, fromMemory+l.AllowedFromMemory
				}
			}
		}
		s.t.Logf("%v: %d of %d admissions from memory; %d keys reached the limit", d, fromMemory, allowed, full[name])
		if 2*fromMemory <= allowed || full[name] == 0 {
			s.t.Errorf("limit %s: want most admissions from memory, and a key that reached the limit; repeat with -seed %d", name, s.seed)
		}
	}
	s.t.Logf("responses by status after %v: %v", s.now(), s.statuses)
}
