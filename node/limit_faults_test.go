package node

import (
	"context"
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/router"
)

var limitSeeds = flag.Int("limit.seeds", 1, "number of random fault schedules for the rate limit test")

// sharedLimitSize is the rate limit in these tests. Its window is longer than any test. The rules return 429 for a
// request over the limit, to distinguish it from one that could not be counted, and put the counter value in X-N.
const sharedLimitSize = 400

func sharedLimit(c *config.Config) {
	for _, r := range []router.Rule{
		{Kind: router.KindRun, Action: "cacheinc:key=shared,expires=3600,var=N,deadline=120s"},
		{Kind: router.KindRun, Action: "addheader:X-N: ${N}"},
		{Kind: router.KindIf, Test: fmt.Sprintf(">:${N};%d", sharedLimitSize), Action: "break:429"},
		{Kind: router.KindRun, Action: "return:200"},
	} {
		r.Chain, r.Where = "route", "fire_test.go"
		c.Rules = append(c.Rules, r)
	}
}

// Requests to all nodes share one limit. As long as no node dies, exactly the limit passes and every request gets a
// unique counter value, despite partitions, delays, packet loss and pauses. If nodes are killed, only their in-flight
// responses may be missing.
func TestRateLimitIsExactUnderRandomFaults(t *testing.T) {
	for seed := range uint64(*limitSeeds) {
		for _, killing := range []bool{false, true} {
			t.Run(fmt.Sprintf("seed %d, killing %t", seed, killing), func(t *testing.T) {
				runSim(t, func(w *simCluster) {
					w.rules = sharedLimit
					newFaultSchedule(w, seed).floodLimit(killing)
				})
			})
		}
	}
}

func (s *faultSchedule) floodLimit(killing bool) {
	const callers, requests = 24, 25
	s.net.Seed(s.rng.Uint64())
	s.all = s.startReady(3, withDisk)
	s.net.Delay(time.Millisecond, time.Duration(s.rng.IntN(15))*time.Millisecond)
	f := &limitResults{faultSchedule: s}
	var running sync.WaitGroup
	for i := range callers {
		running.Go(func() {
			for j := range requests {
				f.request(s.all[(i+j)%3])
				time.Sleep(time.Duration(50+97*(i+j)%700) * time.Millisecond)
			}
		})
	}
	ended := make(chan struct{})
	go func() { running.Wait(); close(ended) }()
	for over := false; !over; {
		select {
		case <-ended:
			over = true
		case <-time.After(time.Duration(s.rng.IntN(1500)) * time.Millisecond):
			s.injectTransientFault(killing)
		}
	}
	s.healAll()
	s.eventually(40*time.Second, "all nodes are voters again", s.allVote)
	f.check(killing, s.count(s.all[0], "shared"))
}

// injectTransientFault injects one fault, usually into the leader of the cache group, and repairs it after a random
// time.
func (s *faultSchedule) injectTransientFault(killing bool) {
	b := s.all[s.rng.IntN(3)]
	if led := s.leader("cache"); led != nil && s.rng.IntN(3) > 0 {
		b = led
	}
	other := s.others(b)
	upper := 5
	if killing {
		upper = 8
	}
	switch s.rng.IntN(upper) {
	case 0:
		s.net.Isolate(b.name)
		s.sleep(0, 4*time.Second)
	case 1:
		s.net.CutOneWay(b.name, other[s.rng.IntN(len(other))].name)
		s.sleep(0, 4*time.Second)
	case 2:
		b.pause()
		s.sleep(0, 4*time.Second)
		b.resume()
	case 3:
		s.net.Loss(0.2 * s.rng.Float64())
		s.sleep(0, 4*time.Second)
		s.net.Loss(0)
	case 4:
		s.makeLeader("cache", other[0])
	case 5:
		b.stop()
		s.sleep(0, time.Second)
		b.start()
	default:
		b.kill()
		s.sleep(0, 2*time.Second)
		b.start()
	}
	s.net.Heal()
}

// limitResults collects the outcomes of all requests.
type limitResults struct {
	*faultSchedule
	mu         sync.Mutex
	passed     []int64 // counter values of the allowed requests
	blocked    []int64
	unanswered int // the node died before it responded
	refused    int
}

// request waits until b is running, sends one request and records the outcome.
func (f *limitResults) request(b *simMachine) {
	n := b.running()
	for ; n == nil; n = b.running() {
		time.Sleep(50 * time.Millisecond)
	}
	resp := httptest.NewRecorder()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	n.Handler().ServeHTTP(resp, httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil))
	value, _ := strconv.ParseInt(resp.Header().Get("X-N"), 10, 64)
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case b.running() != n:
		f.unanswered++
	case resp.Code == http.StatusOK:
		f.passed = append(f.passed, value)
	case resp.Code == http.StatusTooManyRequests:
		f.blocked = append(f.blocked, value)
	default:
		f.refused++
	}
}

func (f *limitResults) check(killing bool, counted int64) {
	t := f.t
	t.Helper()
	t.Logf("%d passed, %d blocked, %d unanswered, %d refused, %d counted", len(f.passed), len(f.blocked), f.unanswered, f.refused, counted)
	values := slices.Sorted(slices.Values(append(slices.Clone(f.passed), f.blocked...)))
	if len(slices.Compact(slices.Clone(values))) != len(values) {
		t.Error("two requests received the same counter value")
	}
	uncertain := f.unanswered + f.refused
	switch {
	case len(f.passed) > sharedLimitSize || slices.Max(f.passed) > sharedLimitSize || slices.Min(f.blocked) <= sharedLimitSize:
		t.Errorf("%d requests passed, up to number %d, and number %d was blocked; the limit is %d", len(f.passed), slices.Max(f.passed), slices.Min(f.blocked), sharedLimitSize)
	case len(f.passed)+uncertain < sharedLimitSize:
		t.Errorf("%d requests passed and %d have an unknown outcome; want at least the limit of %d", len(f.passed), uncertain, sharedLimitSize)
	case !killing && (uncertain > 0 || len(f.passed) != sharedLimitSize):
		t.Errorf("%d requests passed and %d were not answered although no node died; want exactly %d, and none", len(f.passed), uncertain, sharedLimitSize)
	}
	if n := int64(len(values)); counted < n || counted > n+int64(uncertain) {
		t.Errorf("counter is %d, but %d requests received a value and %d have an unknown outcome", counted, n, uncertain)
	}
}
