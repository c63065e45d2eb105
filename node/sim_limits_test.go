// Simulation harness: rate limits, their allowances and their usage.

package node

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/ratelimit"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/limiter"
	"github.com/cohortd/cohort/router"
)

// fromMemory returns how many requests the node has admitted from memory under its first limit.
func (m *simMachine) fromMemory() uint64 { return m.running().limiter.List()[0].AllowedFromMemory }

// makeBusy sends requests until each machine holds an allowance of its first limit. It keeps that for at least 5 s.
func (c *simCluster) makeBusy(all ...*simMachine) {
	c.t.Helper()
	for _, b := range all {
		before := b.fromMemory()
		c.eventually(5*time.Second, b.name+" admits from memory", func() bool {
			b.get(fmt.Sprintf("/%s/busy-%v", b.cfg.Limits[0].Name, c.now()))
			return b.fromMemory() > before
		})
	}
}

// burst sends n requests to the machines in turn, size at a time with a pause in between. It does not wait for a response
// before it sends the next request, and returns the number of admissions.
func burst(all []*simMachine, path string, n, size int, pause time.Duration) int {
	var admitted atomic.Int64
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			if all[i%len(all)].get(path) == http.StatusOK {
				admitted.Add(1)
			}
		})
		if (i+1)%size == 0 {
			time.Sleep(pause)
		}
	}

	wg.Wait()
	return int(admitted.Load())
}

var customerKey = api.LimitKey{Key: "k"}

func (m *simMachine) usage(limit string, req api.LimitUsageRequest) api.LimitUsagePage {
	m.w.t.Helper()
	page, err := m.running().limiter.Usage(context.Background(), limit, req)
	m.w.wantNoError(err)
	return page
}

func (m *simMachine) wantBlock(limit, kind string) {
	m.w.t.Helper()
	if s := m.showKey(limit, "k"); s.Block != kind {
		m.w.t.Errorf("limit %s on %s: %+v, want the block %q", limit, m.name, s, kind)
	}
}

// withLimits defines limits that are keyed by the rest of the path: /NAME/KEY applies limit NAME to KEY.
func withLimits(definitions ...string) func(*config.Config) {
	return func(c *config.Config) {
		c.Limits, c.Rules = nil, nil
		for _, text := range definitions {
			d, err := limiter.ParseDefinition(text + ",key=$1")
			if err != nil {
				panic(err)
			}
			c.Limits = append(c.Limits, d)
			c.Rules = append(c.Rules, router.Rule{Chain: "route", Kind: router.KindMatch, Test: "^/" + d.Name + "/(.*)", Action: "limit:" + d.Name})
		}
		c.Rules = append(c.Rules, router.Rule{Chain: "route", Kind: router.KindRun, Action: "return:200"})
	}
}

// wantStatuses requests path once for each status in statuses.
func (m *simMachine) wantStatuses(path, statuses string) {
	m.w.t.Helper()
	var got []string
	for range strings.FieldsSeq(statuses) {
		got = append(got, fmt.Sprint(m.get(path)))
	}
	if strings.Join(got, " ") != statuses {
		m.w.t.Errorf("at %v: %s on %s: got %v, want [%s]", m.w.now(), path, m.name, got, statuses)
	}
}

// startDelayed starts three nodes whose messages take 1 to 3 ms. A definition may be followed by "+" and a plan. The path
// /NAMES/KEY applies one limit, or the first eight. The short Content-Length of its response serves as a real cost.
func startDelayed(w *simCluster, definitions ...string) []*simMachine {
	w.rules = func(c *config.Config) {
		c.Limits, c.Rules = nil, nil
		var names []string
		for _, text := range definitions {
			text, plan, hasPlan := strings.Cut(text, "+")
			if !strings.Contains(text, "key=") {
				text += ",key=$1"
			}
			d, err := limiter.ParseDefinition(text)
			if err == nil && hasPlan {
				err = d.AddPlan(plan)
			}
			if err != nil {
				panic(err)
			}
			c.Limits = append(c.Limits, d)
			names = append(names, d.Name)
		}

		for _, list := range slices.Compact(append(names, strings.Join(names[:min(len(names), ratelimit.MaxChecks)], ","))) {
			c.Rules = append(c.Rules, router.Rule{Chain: "route", Kind: router.KindMatch, Test: "^/" + list + "/(.*)", Action: "limit:" + list})
		}
		c.Rules = append(c.Rules, rulesFromActions("return:200")...)
	}

	all := w.startReady(3)
	w.net.Delay(time.Millisecond, 2*time.Millisecond)
	w.t.Cleanup(func() { time.Sleep(time.Second) }) // for the requests that are still being finished
	return all
}

// headerWatcher passes the response on as soon as it starts.
type headerWatcher struct {
	*httptest.ResponseRecorder
	started chan http.Response
}

func (h headerWatcher) WriteHeader(status int) {
	h.started <- http.Response{StatusCode: status, Header: h.Header().Clone()}
}

// respond returns the response to a request as a client receives it: before the node frees its slots and settles its cost.
func (m *simMachine) respond(ctx context.Context, path string) http.Response {
	h := headerWatcher{httptest.NewRecorder(), make(chan http.Response, 1)}
	go m.running().Handler().ServeHTTP(h, httptest.NewRequestWithContext(ctx, "GET", path, nil))
	return <-h.started
}

func (m *simMachine) wantResponse(path string, status int) http.Header {
	m.w.t.Helper()
	got := m.respond(context.Background(), path)
	if got.StatusCode != status {
		m.w.t.Errorf("at %v: %s on %s: status %d, want %d; %v", m.w.now(), path, m.name, got.StatusCode, status, got.Header)
	}
	return got.Header
}

func (m *simMachine) reserveCosts(limits, key string, costs map[string]int64, allowed bool) api.LimitDecision {
	m.w.t.Helper()
	check := api.LimitCheckRequest{Key: key, Costs: costs}
	d, err := m.running().limiter.Reserve(context.Background(), limits, api.LimitReserveRequest{LimitCheckRequest: check})
	if err != nil || d.Allowed != allowed {
		m.w.t.Errorf("at %v: reserve %s on %s: %+v, %v; want allowed %t", m.w.now(), limits, m.name, d, err, allowed)
	}
	return d
}

func (m *simMachine) settleCosts(d api.LimitDecision, costs map[string]int64) {
	m.w.t.Helper()
	if _, err := m.running().limiter.Settle(context.Background(), d.ID, api.SettleRequest{Costs: costs}); err != nil {
		m.w.t.Errorf("settle on %s: %v", m.name, err)
	}
}

// showKey returns the state of a key once the replica has caught up.
func (m *simMachine) showKey(limit, key string) api.LimitKeyState {
	m.w.t.Helper()
	time.Sleep(200 * time.Millisecond)
	s, err := m.running().limiter.Show(context.Background(), limit, api.LimitKey{Key: key})
	if err != nil {
		m.w.t.Fatal(err)
	}
	return s
}

func (m *simMachine) wantKeyUse(limit, key string, used int64) {
	m.w.t.Helper()
	if s := m.showKey(limit, key); s.Rates[0].Used != used || s.InFlight != 0 {
		m.w.t.Errorf("%s in %s: %+v, want %d used and none in flight", key, limit, s, used)
	}
}
