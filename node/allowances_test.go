package node

import (
	"fmt"
	"testing"
	"time"
)

func TestBurstOfExactlyTheLimitIsAdmittedWhileAllNodesAreBusy(t *testing.T) {
	for rate, n := range map[string]int{"1000/m": 1000, "100/day,allowance=on": 100} {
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
