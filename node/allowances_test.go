package node

import (
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"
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

func TestBurstOfExactlyTheLimitIsAdmittedWhileAllNodesAreBusy(t *testing.T) {
	for rate, n := range map[string]int{"1000/m": 1000, "100/day": 100} {
		t.Run(rate, func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				w.rules = withLimits("name=a,rate=" + rate)
				all := w.startReady(3)
				for _, size := range []int{n, 30, 3} {
					w.makeBusy(all...)
					path, before := fmt.Sprint("/a/", size), [3]uint64{all[0].fromMemory(), all[1].fromMemory(), all[2].fromMemory()}
					if got := burst(all, path, n, size, time.Millisecond); got != n {
						w.t.Errorf("%d at a time: %d of %d requests were admitted", size, got, n)
					}

					for i, b := range all {
						if b.fromMemory() == before[i] {
							w.t.Errorf("%d at a time: %s admitted nothing from memory", size, b.name)
						}
						b.wantStatuses(path, "429")
					}
				}
			})
		})
	}
}

// withPaidPlan is a limit whose requests select the larger plan with the query "pro".
const withPaidPlan = "name=a,rate=200/m,plan=${QUERY_STRING}+name=pro,rate=600/m"

func TestBurstOnEachRequestPlanIsAdmittedExactly(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := startDelayed(w, withPaidPlan)
		for plan, n := range map[string]int{"free": 200, "pro": 600} {
			for _, size := range []int{2 * n, 30, 3} {
				w.makeBusy(all...)

				got := burst(all, fmt.Sprintf("/a/%s%d?%[1]s", plan, size), n+50, size, time.Millisecond)

				if got != n {
					w.t.Errorf("plan %s, %d at a time: %d requests were admitted, want %d", plan, size, got, n)
				}
			}
		}
	})
}

func TestPayingKeyAboveFreeRateIsAdmittedFromMemory(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := startDelayed(w, withPaidPlan)
		w.makeBusy(all...)
		before := all[0].fromMemory()

		for range 300 {
			all[0].wantResponse("/a/k?pro", 200)
			time.Sleep(50 * time.Millisecond)
		}

		if got := all[0].fromMemory() - before; got != 300 {
			w.t.Errorf("%d of 300 requests were admitted from memory", got)
		}
		all[0].wantResponse("/a/k", 429)
	})
}
