// Simulation harness: the allowance workloads of the random fault schedules.

package node

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strings"
	"time"

	"github.com/cohortd/cohort/internal/limiter"
)

// allowanceWorkload has greedy clients of a window and a daily quota, alone and in one action, on nodes that admit
// requests from memory.
type allowanceWorkload struct {
	*limitClients
	limits map[string]limiter.Definition
	period time.Duration // of the window
}

func addAllowances(s *faultSchedule) workload {
	w := &allowanceWorkload{limitClients: newLimitClients(s), period: time.Duration(1+s.rng.IntN(8)) * time.Second}
	n := oneOf(s.rng, 10, 10+s.rng.IntN(54), 64+s.rng.IntN(700), 64+s.rng.IntN(700)) // an allowance of 1 to 11
	w.limits = map[string]limiter.Definition{
		"window": s.addLimit(fmt.Sprintf("name=window,rate=%d/%v,cost=$2", n, w.period)),
		"quota":  s.addLimit(fmt.Sprintf("name=quota,rate=%d/day,cost=$2,allowance=on", 1000+s.rng.IntN(20_000))), // 1 to 5
	}
	s.addLimitRule("window,quota")
	return w
}

// keepBusy makes all nodes hold allowances, with keys that are far below their limits.
func (c *limitClients) keepBusy(names string) {
	c.repeat(400*time.Millisecond, func(rng *rand.Rand, _ *simMachine, _ *Node) {
		for _, b := range c.machines() {
			key := fmt.Sprint("cold", rng.Uint32())
			c.clients.Go(func() { c.request(b, names, key, 1) })
		}
	})
}

func (w *allowanceWorkload) start() {
	w.keepBusy("window,quota")

	// A small limit has room for only one allowance per voter, which any node may get.
	w.eventually(recoveryTime, "as many nodes as there are voters admit from memory", func() bool {
		holders := 0
		for _, b := range w.machines() {
			for _, l := range b.running().limiter.List() {
				if l.Name == "window" && l.AllowedFromMemory > 0 {
					holders++
				}
			}
		}
		return holders >= len(w.voterMachines())
	})

	w.repeat(time.Second, func(rng *rand.Rand, _ *simMachine, _ *Node) {
		rng = fork(rng)
		w.clients.Go(func() { w.exhaustKey(rng, fmt.Sprint("greedy", rng.Uint32())) })
	})
}

// exhaustKey tries to get more than the limit for one key. It alternates between requests that fit in an allowance, on
// all nodes, and one request for about as much as the client has left.
func (w *allowanceWorkload) exhaustKey(rng *rand.Rand, key string) {
	name := oneOf(rng, "window", "quota")
	d := w.limits[name]
	n, allowance := int(d.Rates[0].N), int(d.Allowance())
	send := func(b *simMachine, names string, cost int) { w.clients.Go(func() { w.request(b, names, key, cost) }) }
	sleep := func(upper ...time.Duration) { time.Sleep(between(rng, 0, oneOf(rng, upper...))) }

	sendSmall := func() {
		for range 1 + rng.IntN(4) {
			for _, b := range w.machines() {
				send(b, oneOf(rng, name, name, "window,quota"), max(allowance-rng.IntN(2)*rng.IntN(allowance), 1))
			}
			sleep(100 * time.Millisecond)
		}
	}

	for round := 0; round < 3 && !w.stopping.Load(); round++ {
		sendSmall()
		sleep(time.Millisecond, time.Second, w.period)
		if left := n - w.used(limitedKey{name, key}) + allowance - rng.IntN(3)*rng.IntN(2*allowance+1); left > 0 {
			send(oneOf(rng, w.machines()...), name, min(left, n))
		}
		sleep(10*time.Millisecond, time.Second)
		sendSmall()
	}
}

// used returns the cost that was admitted for a key in the last period of the window, or on the current day.
func (w *allowanceWorkload) used(k limitedKey) (cost int) {
	since := w.now() - w.period
	if k.limit == "quota" {
		since = 0
		if w.now() >= w.midnight {
			since = w.midnight
		}
	}

	w.historyMu.Lock()
	defer w.historyMu.Unlock()
	for _, a := range w.admitted[k] {
		if a.sent >= since {
			cost += a.cost
		}
	}
	return cost
}

func (w *allowanceWorkload) check() {
	for k := range w.admitted {
		n := int(w.limits[k.limit].Rates[0].N)
		if k.limit == "window" {
			w.checkWindow(k, n, w.period)
			continue
		}
		before, after := w.costPerDay(k)
		w.compare(k, "before midnight", before, n)
		w.compare(k, "after midnight", after, n)
	}

	// Only a node that was killed loses its allowance. A window holds it back for one period after its lease of 5 s.
	quota := w.limits["quota"]
	reserve := min(w.kills.Load()*quota.Allowance(), quota.Rates[0].N/8)
	w.wantAdmitted("quota", int(quota.Rates[0].N-reserve))
	if reserve > 0 {
		time.Sleep(5*time.Second + w.period)
	}
	w.wantAdmitted("window", int(w.limits["window"].Rates[0].N))
}

// requestPlanWorkload has keys that use two plans at once, on nodes that admit requests from memory. The history of a key has
// all its admissions, and that of its name with freeSuffix only those under the limit's own rate.
type requestPlanWorkload struct {
	*limitClients
	n, allowance int // the plan pro has 3n
	period       time.Duration
}

const freeSuffix = " without a plan"

func addRequestPlans(s *faultSchedule) workload {
	w := &requestPlanWorkload{limitClients: newLimitClients(s), n: oneOf(s.rng, 10, 64+s.rng.IntN(400)), period: time.Duration(1+s.rng.IntN(6)) * time.Second}
	d := s.addLimit(fmt.Sprintf("name=paid,rate=%d/%v,cost=$2,plan=${PLAN}", w.n, w.period), fmt.Sprintf("name=pro,rate=%d/%v", 3*w.n, w.period))
	w.allowance = int(d.Allowance())
	s.addRule("(?i)^/pro/", "addvar:PLAN=pro")
	s.addRule("^/pro/(.*)/(.*)", "limit:paid")
	return w
}

func (w *requestPlanWorkload) start() {
	w.keepBusy("paid")
	w.repeat(2*time.Second, func(rng *rand.Rand, _ *simMachine, _ *Node) {
		rng = fork(rng)
		w.clients.Go(func() { w.exhaustKey(rng, fmt.Sprint("greedy", rng.Uint32())) })
	})
}

// exhaustKey brings a key near the limit of each plan in turn, and then sends small requests under both to all nodes.
func (w *requestPlanWorkload) exhaustKey(rng *rand.Rand, key string) {
	for _, large := range []struct {
		pro  bool
		cost int
	}{{false, w.n}, {true, 2 * w.n}} {
		w.send(oneOf(rng, w.machines()...), key, large.pro, large.cost-rng.IntN(9*w.allowance))
		for range 3 {
			time.Sleep(between(rng, 0, 100*time.Millisecond))
			for _, b := range w.machines() {
				otherPlan := rng.IntN(5) == 0
				w.send(b, key, large.pro != otherPlan, w.allowance)
			}
		}
	}
}

// send starts one request, and records it if it is admitted.
func (w *requestPlanWorkload) send(b *simMachine, key string, pro bool, cost int) {
	n := b.running()
	if n == nil {
		return
	}
	prefix := "paid"
	if pro {
		prefix = "pro"
	}

	w.clients.Go(func() {
		resp := httptest.NewRecorder()
		sent := w.now()
		serve(n, resp, fmt.Sprintf("/%s/%s/%d", prefix, key, cost))
		if resp.Code != http.StatusOK {
			return
		}

		w.record(limitedKey{"paid", key}, admission{sent, w.now(), cost})
		if !pro {
			w.record(limitedKey{"paid", key + freeSuffix}, admission{sent, w.now(), cost})
		}
	})
}

func (w *requestPlanWorkload) check() {
	for k := range w.admitted {
		n := 3 * w.n
		if strings.HasSuffix(k.key, freeSuffix) {
			n = w.n
		}
		w.checkWindow(k, n, w.period)
	}
}
