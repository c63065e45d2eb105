package node

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/limiter"
)

// Like TestNoIntervalExceedsTheLimitUnderRandomFaults, with clients that wait, disconnect, reserve and settle on any node,
// while an operator changes the plan of their key. Requests for other keys keep the nodes' allowances.
func TestNoIntervalExceedsThePlanWithWaitersAndReservationsUnderRandomFaults(t *testing.T) {
	first, last := uint64(1), uint64(*windowSeeds)
	if *seed > 0 {
		first, last = *seed, *seed
	}
	for s := first; s <= last; s++ {
		t.Run(fmt.Sprint("seed ", s), func(t *testing.T) {
			runSim(t, func(w *simCluster) { (&planSchedule{faultSchedule: newFaultSchedule(w, s)}).run() })
		})
	}
}

// planSchedule is a fault schedule for a limit whose rate is n without a plan, and three times that on the plan pro. One
// key changes its plan, and one does not.
type planSchedule struct {
	*faultSchedule
	n       int
	period  time.Duration
	running sync.WaitGroup

	mu       sync.Mutex
	admitted map[api.LimitKey][]admission // with the lowest cost that may have been settled
	pro      []admission                  // the times in which planKey may have been on the plan
	counts   map[string]int
}

func (s *planSchedule) run() {
	s.n, s.period, s.counts = []int{8, 130}[s.seed%2], time.Duration(1+s.rng.IntN(3))*time.Second, map[string]int{}
	s.admitted = map[api.LimitKey][]admission{}
	d, err := limiter.ParseDefinition(fmt.Sprintf("name=a,rate=%d/%v,key=${HTTP_X_KEY},unavailable=closed", s.n, s.period))
	if err == nil {
		err = d.AddPlan(fmt.Sprintf("name=pro,rate=%d/%v", 3*s.n, s.period))
	}
	if err != nil {
		s.t.Fatal(err)
	}
	s.rules = func(c *config.Config) { c.Limits = []limiter.Definition{d} }
	s.net.Seed(s.rng.Uint64())
	s.all = s.startReady(3, withDisk, func(b *simMachine) { b.clock.SetRate(1 - 0.01*s.rng.Float64()) })
	s.net.Delay(time.Millisecond, time.Duration(s.rng.IntN(15))*time.Millisecond)

	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	repeat := func(step func(*rand.Rand, *limiter.Limiter)) {
		rng := rand.New(rand.NewPCG(s.rng.Uint64(), 0))
		s.running.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(time.Duration(10+rng.IntN(50)) * time.Millisecond) {
				if node := s.all[rng.IntN(len(s.all))].running(); node != nil {
					step(rng, node.limiter)
				}
			}
		})
	}
	for range 20 {
		repeat(func(rng *rand.Rand, l *limiter.Limiter) {
			s.request(rng, l, []api.LimitKey{planKey, steadyKey}[rng.IntN(2)], time.Duration(rng.IntN(4))*s.period)
		})
	}
	for range 6 {
		repeat(func(rng *rand.Rand, l *limiter.Limiter) { s.request(rng, l, noWaitKey, 0) })
	}
	for range 3 {
		repeat(func(rng *rand.Rand, l *limiter.Limiter) {
			l.Check(ctx, "a", api.LimitCheckRequest{LimitKey: api.LimitKey{Key: fmt.Sprint(rng.IntN(500))}})
		})
	}
	repeat(s.changePlan)
	for end := time.Now().Add(25 * time.Second); time.Now().Before(end); {
		if s.sleep(time.Second, 4*time.Second); s.rng.IntN(10) == 0 {
			s.restartAll()
		} else {
			s.injectTransientFault(true)
		}
	}
	s.healAll()
	s.eventually(2*time.Minute, "every kind of request has succeeded", func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return !slices.ContainsFunc([]string{"waited", "settled", "assigned", "unassigned"}, func(kind string) bool { return s.counts[kind] < 2 })
	})
	stop()
	s.running.Wait()
	s.check()
}

var planKey, steadyKey = api.LimitKey{Key: "customer"}, api.LimitKey{Key: "steady"}

// noWaitKey has no bookings, so that what a settlement returns is used at once.
var noWaitKey = api.LimitKey{Key: "no wait"}

// request sends a check or a reservation, which may wait and may be abandoned.
func (s *planSchedule) request(rng *rand.Rand, l *limiter.Limiter, key api.LimitKey, wait time.Duration) {
	cost := int64(1 + rng.IntN(2)*rng.IntN(s.n/2))
	req := api.LimitCheckRequest{LimitKey: key, Cost: &cost, Wait: &wait}
	ctx, cancel := context.WithTimeout(context.Background(), []time.Duration{time.Minute, time.Minute, s.period / 2}[rng.IntN(3)])
	defer cancel()
	var d api.LimitDecision
	sent := s.now()
	if rng.IntN(2) == 0 {
		d, _ = l.Check(ctx, "a", req)
	} else {
		d, _ = l.Reserve(ctx, "a", api.LimitReserveRequest{LimitCheckRequest: req})
	}
	replied := s.now()
	if !d.Allowed {
		return
	}
	settled := false
	if d.ID != "" && rng.IntN(4) > 0 {
		cost = rng.Int64N(cost + 1)
		time.Sleep(time.Duration(rng.Int64N(int64(s.period))))
		for range 1 + rng.IntN(2) { // a repeated settlement must return nothing more
			if node := s.all[rng.IntN(len(s.all))].running(); node != nil {
				_, err := node.limiter.Settle(context.Background(), d.ID, api.SettleRequest{Cost: &cost})
				settled = settled || err == nil
			}
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.admitted[req.LimitKey] = append(s.admitted[req.LimitKey], admission{sent + d.Waited, replied, int(cost)})
	s.count("waited", d.Waited > 0)
	s.count("settled", settled)
}

func (s *planSchedule) count(kind string, happened bool) {
	if happened {
		s.counts[kind]++
	}
}

// changePlan puts the key on the plan for a while. After a failure the op may still be applied, so it ends the time on
// the plan only if both changes are known to have succeeded.
func (s *planSchedule) changePlan(rng *rand.Rand, l *limiter.Limiter) {
	time.Sleep(time.Duration(6+rng.IntN(8)) * time.Second)
	start := s.now()
	assigned := l.Assign(context.Background(), "a", []api.LimitAssignment{{LimitKey: planKey, Plan: "pro"}}, false) == nil
	time.Sleep(s.period)
	unassigned := l.Unassign(context.Background(), "a", planKey) == nil
	s.mu.Lock()
	defer s.mu.Unlock()
	if last := len(s.pro) - 1; last >= 0 && s.pro[last].replied == forever {
		start, s.pro = s.pro[last].sent, s.pro[:last]
	}
	end := forever
	if assigned && unassigned {
		end = s.now() + 5*time.Second // a node with a stale replica admits from memory until its lease ends
	}
	s.pro = append(s.pro, admission{sent: start, replied: end})
	s.count("assigned", assigned)
	s.count("unassigned", assigned && unassigned)
}

const forever = 1000 * time.Hour

func (s *planSchedule) check() {
	if most, start := busiestInterval(s.admitted[noWaitKey], s.period); most > s.n || most == 0 {
		s.t.Errorf("a cost of %d from %v without waiting, but the limit is %d; repeat with -seed %d", most, start, s.n, s.seed)
	}
	steady, start := busiestInterval(s.admitted[steadyKey], s.period)
	if steady > s.n || steady == 0 {
		s.t.Errorf("a cost of %d from %v, but the limit is %d; repeat with -seed %d", steady, start, s.n, s.seed)
	}
	most, start := busiestInterval(s.admitted[planKey], s.period)
	if most > 3*s.n {
		s.t.Errorf("a cost of %d from %v, but the plan has %d; repeat with -seed %d", most, start, 3*s.n, s.seed)
	}
	withoutPlan := slices.DeleteFunc(s.admitted[planKey], func(a admission) bool {
		return slices.ContainsFunc(s.pro, func(p admission) bool { return a.replied >= p.sent && a.sent <= p.replied })
	})
	own, start := busiestInterval(withoutPlan, s.period)
	if own > s.n {
		s.t.Errorf("a cost of %d from %v without the plan, but the limit is %d; repeat with -seed %d", own, start, s.n, s.seed)
	}
	s.t.Logf("limit %d/%v: at most %d in one period, and %d on the plan; %v", s.n, s.period, max(own, steady), most, s.counts)
}
