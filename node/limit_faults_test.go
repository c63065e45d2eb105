package node

import (
	"context"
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
// unique counter value, despite partitions, delays, packet loss and pauses.
func TestRateLimitIsExactUnderRandomFaults(t *testing.T) {
	for seed := range uint64(*seeds/5 + 1) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				w.rules = sharedLimit
				newFaultSchedule(w, seed).floodLimit()
			})
		})
	}
}

func (s *faultSchedule) floodLimit() {
	const callers, requests = 24, 25
	s.startCluster(3)
	f := &limitResults{faultSchedule: s}
	for i := range callers {
		s.clients.Go(func() {
			for j := range requests {
				f.request(s.machine(1 + (i+j)%3))
				time.Sleep(time.Duration(50+97*(i+j)%1400) * time.Millisecond)
			}
		})
	}

	s.injectFaults(faultsNamed("pause", "partition", "one-way partition", "delay", "leader transfer"))
	s.clients.Wait()
	f.check(s.count(s.machine(1), "shared"))
}

// limitResults collects the outcomes of all requests.
type limitResults struct {
	*faultSchedule
	mu      sync.Mutex
	passed  []int64 // counter values of the allowed requests
	blocked []int64
	refused int
}

// request sends one request and records the outcome.
func (r *limitResults) request(b *simMachine) {
	n := b.running()
	resp := httptest.NewRecorder()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()

	n.Handler().ServeHTTP(resp, httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil))
	value, _ := strconv.ParseInt(resp.Header().Get("X-N"), 10, 64)
	r.mu.Lock()
	defer r.mu.Unlock()

	switch resp.Code {
	case http.StatusOK:
		r.passed = append(r.passed, value)
	case http.StatusTooManyRequests:
		r.blocked = append(r.blocked, value)
	default:
		r.refused++
	}
}

func (r *limitResults) check(counted int64) {
	if len(r.passed) != sharedLimitSize || r.refused > 0 {
		r.t.Errorf("%d requests passed and %d were not counted; want exactly %d, and none", len(r.passed), r.refused, sharedLimitSize)
	}

	slices.Sort(r.passed)
	slices.Sort(r.blocked)
	values := slices.Concat(r.passed, r.blocked)
	for i, value := range values {
		if value != int64(i+1) {
			r.t.Fatalf("request %d received the counter value %d", i+1, value)
		}
	}

	if counted != int64(len(values)) {
		r.t.Errorf("counter is %d, but %d requests received a value", counted, len(values))
	}
}
