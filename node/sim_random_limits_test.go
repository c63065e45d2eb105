// Simulation harness: the window, slot and quota workloads of the random fault schedules.

package node

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/limiter"
	"github.com/cohortd/cohort/router"
)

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

// limitClients sends requests under limits, and records the admissions. It is safe for concurrent use.
type limitClients struct {
	*faultSchedule
	historyMu sync.Mutex
	admitted  map[limitedKey][]admission
}

type limitedKey struct{ limit, key string }

func newLimitClients(s *faultSchedule) *limitClients {
	return &limitClients{faultSchedule: s, admitted: map[limitedKey][]admission{}}
}

// addLimit defines a limit that admits nothing without a quorum.
func (s *faultSchedule) addLimit(text string, plans ...string) limiter.Definition {
	s.logf("limit %s", text)
	d, err := limiter.ParseDefinition(text + ",key=$1,unavailable=closed")
	s.wantNoError(err)
	for _, plan := range plans {
		s.wantNoError(d.AddPlan(plan))
	}
	if len(d.Rates) > 0 && d.Rates[0].Kind.IsQuota() {
		s.hasQuota = true
	}

	s.configure(func(c *config.Config) { c.Limits = append(c.Limits, d) })
	s.addLimitRule(d.Name)
	return d
}

// addLimitRule applies a list of limits to the path /NAMES/KEY/COST.
func (s *faultSchedule) addLimitRule(names string) {
	s.addRule("^/"+names+"/(.*)/(.*)", "limit:"+names)
}

func (s *faultSchedule) addRule(pattern, action string) {
	s.configure(func(c *config.Config) {
		c.Rules = append(c.Rules, router.Rule{Chain: "route", Kind: router.KindMatch, Test: pattern, Action: action})
	})
}

func serve(n *Node, resp http.ResponseWriter, path string) {
	n.Handler().ServeHTTP(resp, &http.Request{
		Method: http.MethodGet, URL: &url.URL{Path: path}, RequestURI: path, Header: http.Header{}, Body: http.NoBody, RemoteAddr: "192.0.2.1:1024",
	})
}

// request sends one request and records its outcome. It returns the status, or 0 if the node is not running.
func (c *limitClients) request(b *simMachine, names, key string, cost int) int {
	n := b.running()
	if n == nil {
		return 0
	}

	resp := httptest.NewRecorder()
	sent := c.now()
	serve(n, resp, fmt.Sprintf("/%s/%s/%d", names, key, cost))

	switch resp.Code {
	case http.StatusOK:
		for name := range strings.SplitSeq(names, ",") {
			c.record(limitedKey{name, key}, admission{sent, c.now(), cost})
		}
	case http.StatusTooManyRequests, http.StatusServiceUnavailable:
	default:
		c.t.Errorf("at %v: %s responded to a request under %s with status %d", c.now(), b.name, names, resp.Code)
	}
	return resp.Code
}

func (c *limitClients) record(k limitedKey, a admission) {
	c.historyMu.Lock()
	defer c.historyMu.Unlock()
	c.admitted[k] = append(c.admitted[k], a)
}

// wantAdmitted checks that a key without any use gets cost.
func (c *limitClients) wantAdmitted(limit string, cost int) {
	if status := c.request(oneOf(c.rng, c.machines()...), limit, "fresh", cost); status != http.StatusOK {
		c.t.Errorf("at %v: limit %s: a fresh key got status %d for a cost of %d", c.now(), limit, status, cost)
	}
}

// checkWindow checks that no interval of one period has more than n.
func (c *limitClients) checkWindow(k limitedKey, n int, period time.Duration) {
	if c.faultyClocks { // a period is measured on the leader's clock
		period = period * 100 / 101
	}
	most, start := busiestInterval(c.admitted[k], period)
	c.compare(k, fmt.Sprint("in the period from ", start), most, n)
}

// costPerDay returns the cost that was certainly admitted before midnight, and certainly after it.
func (c *limitClients) costPerDay(k limitedKey) (before, after int) {
	for _, a := range c.admitted[k] {
		if a.replied < c.midnight {
			before += a.cost
		} else if a.sent >= c.midnight {
			after += a.cost
		}
	}
	return before, after
}

func (c *limitClients) compare(k limitedKey, when string, got, n int) {
	if got > n {
		c.t.Errorf("limit %s: key %s got %d %s, but the limit is %d", k.limit, k.key, got, when, n)
	}
	if got > 0 && k.key != "fresh" {
		c.checked("limit " + k.limit)
	}
	if got == n && k.key != "fresh" {
		c.total.add("event: a key got all of the limit " + k.limit)
	}
}

// windowWorkload sends several times as much as a sliding window admits. A fifth of the requests is refunded.
type windowWorkload struct {
	*limitClients
	n      int
	period time.Duration
}

func addWindow(s *faultSchedule) workload {
	w := &windowWorkload{newLimitClients(s), oneOf(s.rng, 1, 2+s.rng.IntN(20), 20+s.rng.IntN(980)), time.Duration(2+s.rng.IntN(7)) * time.Second}
	s.addLimit(fmt.Sprintf("name=refunds,rate=%d/%v,cost=$2,refund-on=204", w.n, w.period))
	s.addRule("^/refunded/(.*)/(.*)", "limit:refunds")
	s.addRule("^/refunded/", "return:204")
	return w
}

func (w *windowWorkload) start() {
	w.repeat(w.period/60, func(rng *rand.Rand, b *simMachine, n *Node) {
		cost := 1 + rng.IntN(1+w.n/20)
		if rng.IntN(5) == 0 {
			w.clients.Go(func() { serve(n, httptest.NewRecorder(), fmt.Sprint("/refunded/k/", cost)) })
		} else {
			w.clients.Go(func() { w.request(b, "refunds", "k", cost) })
		}
	})
}

func (w *windowWorkload) check() {
	w.checkWindow(limitedKey{"refunds", "k"}, w.n, w.period)
	w.wantAdmitted("refunds", w.n)
}

// slotWorkload competes for concurrency slots. Its history has the times in which a request certainly held one.
type slotWorkload struct {
	*limitClients
	n int
}

// slotCutOff is how long a node can be cut off before it loses its slots.
const slotCutOff = 8 * time.Second

func addSlots(s *faultSchedule) workload {
	w := &slotWorkload{newLimitClients(s), 1 + s.rng.IntN(3)}
	s.addLimit(fmt.Sprintf("name=slots,concurrency=%d%s", w.n, oneOf(s.rng, "", ",wait=3s")))
	return w
}

// slowResponse calls hold while an admitted request has its slot.
type slowResponse struct {
	*httptest.ResponseRecorder
	hold func()
}

func (r slowResponse) WriteHeader(status int) {
	if status == http.StatusOK {
		r.hold()
	}
}

func (w *slotWorkload) start() {
	for range w.n + 2 {
		w.repeat(300*time.Millisecond, func(rng *rand.Rand, b *simMachine, n *Node) {
			sent := w.now()
			serve(n, slowResponse{httptest.NewRecorder(), func() {
				admitted := w.now()
				time.Sleep(between(rng, 0, oneOf(rng, 200*time.Millisecond, 3*time.Second)))
				if b.running() == n && !n.stopping.Load() { // otherwise a real request would have ended with its node
					w.record(limitedKey{"slots", "k"}, admission{admitted, min(w.now(), sent+slotCutOff), 1})
				}
			}}, "/slots/k/1")
		})
	}
}

func (w *slotWorkload) check() {
	k := limitedKey{"slots", "k"}
	for _, a := range w.admitted[k] {
		inFlight := 0
		for _, other := range w.admitted[k] {
			if other.sent <= a.sent && a.sent < other.replied {
				inFlight++
			}
		}
		w.compare(k, fmt.Sprint("at ", a.sent), inFlight, w.n)
	}

	w.eventually(15*time.Second, "all slots are free", func() bool { return w.machines()[0].showKey("slots", "k").InFlight == 0 })

	for range w.n + 1 { // the last request waits until the first reservation expires
		check := api.LimitCheckRequest{Key: "k", Wait: new(recoveryTime)}
		l := oneOf(w.rng, w.machines()...).running().limiter
		if d, err := l.Reserve(w.t.Context(), "slots", api.LimitReserveRequest{LimitCheckRequest: check, TTL: time.Second}); !d.Allowed {
			w.t.Errorf("at %v: a waiter for a slot was not served: %+v, %v", w.now(), d, err)
		}
	}
}

// quotaWorkload uses up daily quotas across midnight, while an operator grants more.
type quotaWorkload struct {
	*limitClients
	grants map[string][]admission // by key; replied is forever if the outcome is unknown
}

const billedQuota = 20

func addQuotas(s *faultSchedule) workload {
	s.addLimit(fmt.Sprintf("name=billed,rate=%d/day,cost=$2,allowance=off", billedQuota))
	return &quotaWorkload{newLimitClients(s), map[string][]admission{}}
}

func (w *quotaWorkload) start() {
	key := func(rng *rand.Rand) string { return fmt.Sprint("customer", int(w.now()/(4*time.Second))+rng.IntN(3)) }
	for range 3 {
		w.repeat(400*time.Millisecond, func(rng *rand.Rand, b *simMachine, _ *Node) { w.request(b, "billed", key(rng), 1+rng.IntN(3)) })
	}
	w.repeat(2*time.Second, func(rng *rand.Rand, _ *simMachine, n *Node) { w.grant(n, key(rng), 1+rng.IntN(5)) })
}

func (w *quotaWorkload) grant(n *Node, key string, amount int) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	g := admission{w.now(), forever, amount}
	if n.limiter.Grant(ctx, "billed", api.LimitGrantRequest{Key: key, Amount: int64(amount)}) == nil {
		g.replied = w.now()
	}
	w.grants[key] = append(w.grants[key], g)
}

func (w *quotaWorkload) check() {
	b := oneOf(w.rng, w.machines()...)
	w.grant(b.running(), "fresh", 5)
	time.Sleep(200 * time.Millisecond) // until all replicas have it
	w.wantAdmitted("billed", billedQuota+5)

	for k := range w.admitted {
		quotaBefore, quotaAfter := billedQuota, billedQuota
		for _, g := range w.grants[k.key] {
			if g.sent < w.midnight {
				quotaBefore += g.cost
			}
			if g.replied >= w.midnight {
				quotaAfter += g.cost
			}
		}

		before, after := w.costPerDay(k)
		w.compare(k, "before midnight", before, quotaBefore)
		w.compare(k, "after midnight", after, quotaAfter)

		for previous, admitted := range map[bool]int{true: before, false: after} {
			page := b.usage("billed", api.LimitUsageRequest{Previous: previous, Keys: []string{k.key}})
			if used := page.Keys[0].Used; used < int64(admitted) {
				w.t.Errorf("%s got %d on the day from %v, but its usage is %d", k.key, admitted, page.PeriodStart, used)
			}
		}
	}
}
