package node

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
)

// prefetchedTokens returns the number of tokens that the running nodes have spent since they started.
func prefetchedTokens(all ...*simMachine) (spent uint64) {
	for _, b := range all {
		if n := b.running(); n != nil {
			spent += n.limiter.List()[0].Prefetched
		}
	}
	return spent
}

// Like TestNoIntervalExceedsTheLimitUnderRandomFaults, with a limit and request rates at which nodes prefetch tokens.
// Some results take longer to arrive than their tokens last.
func TestNoIntervalExceedsTheLimitWithPrefetchUnderRandomFaults(t *testing.T) {
	first, last := uint64(1), uint64(*windowSeeds+1)/2
	if *seed > 0 {
		first, last = *seed, *seed
	}
	for s := first; s <= last; s++ {
		t.Run(fmt.Sprint("seed ", s), func(t *testing.T) {
			runSim(t, func(w *simCluster) { newFaultSchedule(w, s).saturateHotKey(s) })
		})
	}
}

func (s *faultSchedule) saturateHotKey(seed uint64) {
	const period = time.Second
	n := 500 + s.rng.IntN(200)
	s.rules = windowRules(n, period)
	s.net.Seed(s.rng.Uint64())
	s.all = s.startReady(3, withDisk, func(b *simMachine) { b.clock.SetRate(1 - 0.01*s.rng.Float64()) })
	s.net.Delay(time.Millisecond, 2*time.Millisecond)

	clients := &windowClients{faultSchedule: s, statuses: map[int]int{}}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	clients.running.Go(func() { clients.sendHot(ctx, rand.New(rand.NewPCG(seed, 8)), n, period) })
	var spent uint64 // a lower bound, because a restart resets the counter of a node
	for _, fault := range s.rng.Perm(4) {
		s.sleep(time.Second, 2*time.Second)
		spent = max(spent, prefetchedTokens(s.all...))
		switch b := s.all[s.rng.IntN(3)]; fault {
		case 0:
			b.pause()
			s.sleep(0, 2*time.Second)
			b.resume()
		case 1:
			s.net.Delay(10*time.Millisecond, 100*time.Millisecond)
			s.sleep(time.Second, 2*time.Second)
			s.net.Delay(time.Millisecond, 2*time.Millisecond)
		case 2:
			s.makeLeader("cache", b)
		default:
			s.injectTransientFault(true)
		}
	}
	s.healAll()
	healed := s.now()
	s.eventually(40*time.Second, "a request is admitted after the faults", func() bool { return clients.admittedSince(healed) })
	stop()
	clients.running.Wait()

	most, start := busiestInterval(clients.admitted, period)
	s.t.Logf("limit %d/%v: at most %d admissions in one period; %d tokens spent; responses by status: %v", n, period, most, spent, clients.statuses)
	if most > n {
		s.t.Errorf("%d admissions between %v and %v, but the limit is %d; repeat with -seed %d", most, start, start+period, n, seed)
	}
	if spent == 0 {
		s.t.Errorf("no prefetched token was spent; repeat with -seed %d", seed)
	}
}

// sendHot alternates between load that leaves the nodes with tokens, a gap of about one period in which their debits
// expire, and load above the limit.
func (c *windowClients) sendHot(ctx context.Context, rng *rand.Rand, n int, period time.Duration) {
	send := func(bursts, size int) {
		for range bursts {
			for range size {
				b, path := c.all[rng.IntN(len(c.all))], "/"
				if rng.IntN(20) == 0 {
					path = "/refunded"
				}
				c.running.Go(func() { c.request(b, path) })
			}
			time.Sleep(time.Duration(rng.IntN(20)) * time.Millisecond)
		}
	}
	for ctx.Err() == nil {
		send(6+rng.IntN(8), 15)
		time.Sleep(period - time.Duration(rng.IntN(150))*time.Millisecond)
		send(12, n/9)
		time.Sleep(period + time.Duration(rng.IntN(300))*time.Millisecond)
	}
}

func TestSaturatingClientGetsMostOfItsRateWithPrefetch(t *testing.T) {
	const rate, seconds = 600, 8 // tokens are counted longest in relation to a period of 1 s
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				w.rules = withLimits(fmt.Sprintf("name=a,rate=%d/s", rate))
				all := w.startReady(3)
				w.net.Delay(time.Millisecond, 0)
				var admitted atomic.Int64
				var wg sync.WaitGroup
				for range seconds * 50 {
					for i := range 2 * rate / 50 {
						wg.Go(func() {
							if all[i%nodes].get("/a/k") == http.StatusOK {
								admitted.Add(1)
							}
						})
					}
					time.Sleep(time.Second / 50)
				}
				wg.Wait()
				percent, spent := admitted.Load()*100/(rate*seconds), prefetchedTokens(all...)
				w.t.Logf("%d %% of the rate admitted; %d tokens spent", percent, spent)
				if percent < 85 || spent == 0 {
					w.t.Error("want at least 85 %, with prefetched tokens")
				}
			})
		})
	}
}

func TestPrefetchedTokensAreReturnedOnUpgrade(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.rules = withLimits("name=a,rate=1000/h")
		all := w.startReady(3, withDisk)
		b, admitted := all[1], 0
		time.Sleep(10 * time.Second)
		for range 25 {
			if b.get("/a/k") == http.StatusOK {
				admitted++
			}
		}
		if prefetchedTokens(b) == 0 {
			w.t.Error("no tokens were prefetched")
		}

		b.upgrade(0)
		time.Sleep(5 * time.Second)
		s, err := all[0].running().limiter.Show(context.Background(), "a", api.LimitKey{Key: "k"})
		if err != nil || admitted != 25 || s.Rates[0].Remaining != 975 {
			w.t.Errorf("after %d admissions: %+v, %v", admitted, s, err)
		}
	})
}
