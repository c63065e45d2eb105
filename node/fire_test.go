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

// shared is the limit of these tests, of a window that is longer than any of them. A request that is over it is
// told apart from one that could not be counted, and all are told their number.
const shared = 400

func sharedLimit(c *config.Config) {
	for _, r := range []router.Rule{
		{Kind: router.Run, Action: "cacheinc:key=shared,expires=3600,var=N,deadline=120s"},
		{Kind: router.Run, Action: "addheader:X-N: ${N}"},
		{Kind: router.If, Test: fmt.Sprintf(">:${N};%d", shared), Action: "break:429"},
		{Kind: router.Run, Action: "return:200"},
	} {
		r.Table, r.Where = "route", "fire_test.go"
		c.Rules = append(c.Rules, r)
	}
}

// TestTheLimitHoldsUnderRandomFaults floods one limit on all nodes. Where all nodes live to answer, exactly the
// limit passes and every request is told a number of its own, whatever is cut, slow, lost or paused. Where
// nodes are killed, what they were about to answer may be missing, and nothing more.
func TestTheLimitHoldsUnderRandomFaults(t *testing.T) {
	for seed := range uint64(*limitSeeds) {
		for _, killing := range []bool{false, true} {
			t.Run(fmt.Sprintf("seed %d, killing %t", seed, killing), func(t *testing.T) {
				bubble(t, func(w *world) {
					w.rules = sharedLimit
					newSchedule(w, seed).floodLimit(killing)
				})
			})
		}
	}
}

func (s *schedule) floodLimit(killing bool) {
	const callers, requests = 24, 25
	s.net.Seed(s.rng.Uint64())
	s.all = s.ready(3, withDisk)
	s.net.Delay(time.Millisecond, time.Duration(s.rng.IntN(15))*time.Millisecond)
	f := &limited{schedule: s}
	var running sync.WaitGroup
	for i := range callers {
		running.Go(func() {
			for j := range requests {
				f.ask(s.all[(i+j)%3])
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
			s.annoy(killing)
		}
	}
	s.calm()
	s.eventually(40*time.Second, "all vote again", s.allVote)
	f.check(killing, s.count(s.all[0], "shared"))
}

// annoy does one thing to the node that matters most for caches, or to another, and mends it after a while.
func (s *schedule) annoy(killing bool) {
	b := s.all[s.rng.IntN(3)]
	if led := s.leader("cache"); led != nil && s.rng.IntN(3) > 0 {
		b = led
	}
	other := s.others(b)
	most := 5
	if killing {
		most = 8
	}
	switch s.rng.IntN(most) {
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
		s.lead("cache", other[0])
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

// limited is what became of all requests.
type limited struct {
	*schedule
	mu      sync.Mutex
	passed  []int64 // the numbers they were told
	blocked []int64
	unheard int // of nodes that died meanwhile
	refused int
}

// ask asks a node once, when it runs.
func (f *limited) ask(b *box) {
	n := b.running()
	for ; n == nil; n = b.running() {
		time.Sleep(50 * time.Millisecond)
	}
	answer := httptest.NewRecorder()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	n.Handler().ServeHTTP(answer, httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil))
	told, _ := strconv.ParseInt(answer.Header().Get("X-N"), 10, 64)
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case b.running() != n:
		f.unheard++
	case answer.Code == http.StatusOK:
		f.passed = append(f.passed, told)
	case answer.Code == http.StatusTooManyRequests:
		f.blocked = append(f.blocked, told)
	default:
		f.refused++
	}
}

func (f *limited) check(killing bool, counted int64) {
	t := f.t
	t.Helper()
	t.Logf("%d passed, %d blocked, %d unheard, %d refused, %d counted", len(f.passed), len(f.blocked), f.unheard, f.refused, counted)
	told := slices.Sorted(slices.Values(append(slices.Clone(f.passed), f.blocked...)))
	if len(slices.Compact(slices.Clone(told))) != len(told) {
		t.Error("two requests were told the same number")
	}
	doubt := f.unheard + f.refused
	switch {
	case len(f.passed) > shared || slices.Max(f.passed) > shared || slices.Min(f.blocked) <= shared:
		t.Errorf("%d requests passed, up to number %d, and number %d was blocked; the limit is %d", len(f.passed), slices.Max(f.passed), slices.Min(f.blocked), shared)
	case len(f.passed)+doubt < shared:
		t.Errorf("%d requests passed and %d were not heard of; want the %d of the limit", len(f.passed), doubt, shared)
	case !killing && (doubt > 0 || len(f.passed) != shared):
		t.Errorf("%d requests passed and %d were not answered although no node died; want exactly %d, and none", len(f.passed), doubt, shared)
	}
	if n := int64(len(told)); counted < n || counted > n+int64(doubt) {
		t.Errorf("%d are counted; %d requests were told a number and %d were not heard of", counted, n, doubt)
	}
}
