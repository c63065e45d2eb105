// Simulation harness: the reservation workload of the random fault schedules.

package node

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/limiter"
)

// reservationWorkload has clients that wait, disconnect, reserve and settle on any node. The rate is n without a plan, and
// three times that on the plan pro. The history has the lowest cost that may have been settled.
type reservationWorkload struct {
	*limitClients
	n      int
	period time.Duration
	pro    []admission // the times in which planKey may have been on the plan
}

var (
	planKey   = limitedKey{"plans", "customer"} // an operator changes its plan
	steadyKey = limitedKey{"plans", "steady"}
	noWaitKey = limitedKey{"plans", "no wait"} // it has no bookings, so what a settlement returns is used at once
)

// hangTime is longer than any wait or pause.
const hangTime = 2 * time.Minute

const forever = 1000 * time.Hour

func addReservations(s *faultSchedule) workload {
	w := &reservationWorkload{limitClients: newLimitClients(s), n: oneOf(s.rng, 8, 12, 130), period: time.Duration(1+s.rng.IntN(3)) * time.Second}
	s.addLimit(fmt.Sprintf("name=plans,rate=%d/%v", w.n, w.period), fmt.Sprintf("name=pro,rate=%d/%v", 3*w.n, w.period))
	return w
}

func (w *reservationWorkload) start() {
	for range 14 {
		w.repeat(200*time.Millisecond, func(rng *rand.Rand, _ *simMachine, n *Node) {
			w.reserve(rng, n.limiter, oneOf(rng, planKey, steadyKey), time.Duration(rng.IntN(4))*w.period)
		})
	}
	for range 6 {
		w.repeat(200*time.Millisecond, func(rng *rand.Rand, _ *simMachine, n *Node) { w.reserve(rng, n.limiter, noWaitKey, 0) })
	}
	w.keepBusy("plans")
	w.repeat(time.Second, w.changePlan)
}

// reserve sends a check or a reservation, which may wait and may be abandoned.
func (w *reservationWorkload) reserve(rng *rand.Rand, l *limiter.Limiter, k limitedKey, wait time.Duration) {
	cost := int64(1 + rng.IntN(2)*rng.IntN(w.n/2))
	req := api.LimitCheckRequest{Key: k.key, Cost: &cost, Wait: &wait}
	ctx, cancel := context.WithTimeout(context.Background(), oneOf(rng, hangTime, hangTime, w.period/2))
	defer cancel()

	var d api.LimitDecision
	sent := w.now()
	if rng.IntN(2) == 0 {
		d, _ = l.Check(ctx, k.limit, req)
	} else {
		d, _ = l.Reserve(ctx, k.limit, api.LimitReserveRequest{LimitCheckRequest: req})
	}

	replied := w.now()
	if replied-sent >= hangTime {
		w.t.Errorf("at %v: the request from %v, with a wait of %v, got no decision", replied, sent, wait)
	}

	if !d.Allowed {
		return
	}
	if d.Waited > 0 {
		w.total.add("event: admission after a wait")
	}

	if d.ID != "" && rng.IntN(4) > 0 {
		cost = rng.Int64N(cost + 1)
		time.Sleep(between(rng, 0, w.period))
		for range 1 + rng.IntN(2) { // a repeated settlement must return nothing more
			w.settle(oneOf(rng, w.machines()...).running(), d.ID, cost)
		}
	}
	w.record(k, admission{sent + d.Waited, replied, int(cost)})
}

func (w *reservationWorkload) settle(n *Node, id string, cost int64) {
	if n == nil {
		return
	}
	if _, err := n.limiter.Settle(context.Background(), id, api.SettleRequest{Cost: &cost}); err == nil {
		w.total.add("event: settlement")
	}
}

// changePlan sometimes puts the key on the plan for a while. After a failure the op may still be applied, so it ends the
// time on the plan only if both changes are known to have succeeded.
func (w *reservationWorkload) changePlan(rng *rand.Rand, _ *simMachine, n *Node) {
	if rng.IntN(20) > 0 {
		return
	}

	key := api.LimitKey{Key: planKey.key}
	onPlan := admission{sent: w.now(), replied: forever}
	assigned := n.limiter.Assign(context.Background(), "plans", []api.LimitAssignment{{LimitKey: key, Plan: "pro"}}, false) == nil
	time.Sleep(w.period)
	unassigned := n.limiter.Unassign(context.Background(), "plans", key) == nil
	if assigned && unassigned {
		onPlan.replied = w.now() + 5*time.Second // a node with a stale replica admits from memory until its lease ends
		w.total.add("event: plan changed")
	}
	w.pro = append(w.pro, onPlan)
}

func (w *reservationWorkload) check() {
	w.checkWindow(noWaitKey, w.n, w.period)
	w.checkWindow(steadyKey, w.n, w.period)
	w.checkWindow(planKey, 3*w.n, w.period)

	w.admitted[planKey] = slices.DeleteFunc(w.admitted[planKey], func(a admission) bool {
		return slices.ContainsFunc(w.pro, func(p admission) bool { return a.replied >= p.sent && a.sent <= p.replied })
	})
	w.checkWindow(planKey, w.n, w.period)

	for _, b := range w.machines()[:3] { // the third request has to wait
		req := api.LimitCheckRequest{Key: "fresh", Cost: new(int64(w.n / 2)), Wait: new(recoveryTime)}
		if d, err := b.running().limiter.Check(w.t.Context(), "plans", req); !d.Allowed {
			w.t.Errorf("at %v: a waiter on %s was not served: %+v, %v", w.now(), b.name, d, err)
		}
	}
}
