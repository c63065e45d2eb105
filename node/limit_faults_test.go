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

var limitSeeds = flag.Int("limit.seeds", 3, "floods of one limit while nodes are cut off, paused and killed")

// sharedLimitSize is the limit of these tests, of a window that is longer than any of them. A request that is over it is
// told apart from one that could not be counted, and all are told their number.
const sharedLimitSize = 400

func sharedLimit(c *config.Config) {
	for _, r := range []router.Rule{
		{Kind: router.Run, Action: "cacheinc:key=shared,expires=3600,var=N,deadline=120s"},
		{Kind: router.Run, Action: "addheader:X-N: ${N}"},
		{Kind: router.If, Test: fmt.Sprintf(">:${N};%d", sharedLimitSize), Action: "break:429"},
		{Kind: router.Run, Action: "return:200"},
	} {
		r.Table, r.Where = "route", "fire_test.go"
		c.Rules = append(c.Rules, r)
	}
}

// TestRateLimitIsExactUnderRandomFaults floods one limit on all nodes. Where all nodes live to answer, exactly the
// limit passes and every request is told a number of its own, whatever is cut, slow, lost or paused. Where
// nodes are killed, what they were about to answer may be missing, and nothing more.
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
	s.eventually(40*time.Second, "all vote again", s.allVote)
	f.check(killing, s.count(s.all[0], "shared"))
}

// injectTransientFault does one thing to the node that matters most for caches, or to another, and mends it after a while.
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

// limitResults is what became of all requests.
type limitResults struct {
	*faultSchedule
	mu         sync.Mutex
	passed     []int64 // the numbers they were told
	blocked    []int64
	unanswered int // of nodes that died meanwhile
	refused    int
}

// request asks a node once, when it runs.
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
	t.Logf("%d passed, %d blocked, %d unheard, %d refused, %d counted", len(f.passed), len(f.blocked), f.unanswered, f.refused, counted)
	values := slices.Sorted(slices.Values(append(slices.Clone(f.passed), f.blocked...)))
	if len(slices.Compact(slices.Clone(values))) != len(values) {
		t.Error("two requests were told the same number")
	}
	uncertain := f.unanswered + f.refused
	switch {
	case len(f.passed) > sharedLimitSize || slices.Max(f.passed) > sharedLimitSize || slices.Min(f.blocked) <= sharedLimitSize:
		t.Errorf("%d requests passed, up to number %d, and number %d was blocked; the limit is %d", len(f.passed), slices.Max(f.passed), slices.Min(f.blocked), sharedLimitSize)
	case len(f.passed)+uncertain < sharedLimitSize:
		t.Errorf("%d requests passed and %d were not heard of; want the %d of the limit", len(f.passed), uncertain, sharedLimitSize)
	case !killing && (uncertain > 0 || len(f.passed) != sharedLimitSize):
		t.Errorf("%d requests passed and %d were not answered although no node died; want exactly %d, and none", len(f.passed), uncertain, sharedLimitSize)
	}
	if n := int64(len(values)); counted < n || counted > n+int64(uncertain) {
		t.Errorf("%d are counted; %d requests were told a number and %d were not heard of", counted, n, uncertain)
	}
}
