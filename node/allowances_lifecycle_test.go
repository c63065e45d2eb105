//go:build simulation

package node

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/limiter"
)

// admitFromMemory sends n requests for the key k of limit a, which must all be admitted from memory.
func (m *simMachine) admitFromMemory(n int) {
	m.w.t.Helper()
	before := m.fromMemory()
	for range n {
		m.get("/a/k")
	}
	if got := m.fromMemory() - before; got != uint64(n) {
		m.w.t.Fatalf("%s admitted %d of %d requests from memory", m.name, got, n)
	}
}

// wantHeldBack checks the status of all running nodes, and that a fresh key of limit a gets exactly the rest of 1000.
func (c *simCluster) wantHeldBack(want int) {
	c.t.Helper()
	for _, b := range c.live() {
		if got := b.running().Status().Limits[0].HeldBack; got != int64(want) {
			c.t.Errorf("at %v: %s shows %d held back, want %d", c.now(), b.name, got, want)
		}
	}
	if got := burst(c.live(), fmt.Sprint("/a/fresh-", c.now()), 1010, 100, time.Millisecond); got != 1000-want {
		c.t.Errorf("at %v: a fresh key got %d, want %d", c.now(), got, 1000-want)
	}
}

func TestAllowancesAreNotLostWithoutACrash(t *testing.T) {
	const unreported = 5 // on each node when the event begins
	startAll := func(w *simCluster) {
		for _, b := range w.all() {
			b.start()
		}
	}

	partition := func(d time.Duration) func(*simCluster, *simMachine) {
		return func(w *simCluster, b *simMachine) {
			w.net.Isolate(b.name)
			time.Sleep(d)

			// Silence is measured in cluster time, which does not advance during the election that replaces a leader.
			w.eventually(3*time.Second, "15 are held back during the partition", func() bool {
				return w.others(b)[0].running().Status().Limits[0].HeldBack == 15
			})
			w.net.Heal()
		}
	}

	for name, event := range map[string]func(w *simCluster, b *simMachine){
		"stop":    func(_ *simCluster, b *simMachine) { b.stop() },
		"upgrade": func(_ *simCluster, b *simMachine) { b.upgrade(100 * time.Millisecond) },
		"leave": func(w *simCluster, b *simMachine) {
			w.runs.Go(func() { // a quiet node would return its allowance anyway
				for i := 0; b.running() != nil; i++ {
					b.get(fmt.Sprint("/a/leaving-", i))
					time.Sleep(20 * time.Millisecond)
				}
			})

			if err := b.tryLeave(); err != nil {
				w.t.Fatal(err)
			}
		},
		"begin to leave": func(w *simCluster, b *simMachine) {
			cancel, err := memberHost{b.running()}.BeginLeave(w.t.Context())
			if err != nil {
				w.t.Fatal(err)
			}
			defer cancel()

			// The node may be removed at any time now, and could then not report its admissions.
			before := b.fromMemory()
			burst([]*simMachine{b}, "/a/leaving", 200, 100, time.Millisecond)
			if got := b.fromMemory() - before; got != 0 {
				w.t.Errorf("the leaving node admitted %d requests from memory, want 0", got)
			}
		},
		"stop all at once": func(w *simCluster, _ *simMachine) {
			w.stopAll()
			startAll(w)
		},
		"stop all in turn": func(w *simCluster, last *simMachine) {
			for _, b := range append(w.others(last), last) {
				b.stop()
			}
			if _, err := os.Stat(filepath.Join(last.cfg.Data, limiter.ReportsFile)); err != nil {
				w.t.Errorf("the last node had no quorum, but saved no report: %v", err)
			}
			startAll(w)
		},
		"stop during a partition": func(w *simCluster, b *simMachine) {
			w.net.Isolate(b.name)
			b.stop()
			b.unplug() // or the network would deliver the final report after all
			w.net.Heal()
			b.start()
		},
		"partition within the lease": partition(4500 * time.Millisecond),
		"partition beyond the lease": partition(12 * time.Second),
	} {
		for _, role := range []string{"leader", "follower"} {
			t.Run(name+"/"+role, func(t *testing.T) {
				runSim(t, func(w *simCluster) {
					w.rules = withLimits("name=a,rate=1000/m")
					all := w.startReady(3, withDisk, defaultQuorum)
					time.Sleep(5 * time.Second)
					w.makeBusy(all...)
					b := w.leader("cache")
					if role == "follower" {
						b = w.others(b)[0]
					}

					for _, b := range all {
						b.admitFromMemory(unreported)
					}
					event(w, b)
					time.Sleep(15 * time.Second)

					for _, b := range w.live() {
						s, err := b.running().limiter.Show(w.t.Context(), "a", api.LimitKey{Key: "k"})
						if err != nil || s.Rates[0].Remaining != 1000-3*unreported || s.Rates[0].HeldBack != 0 {
							w.t.Errorf("%s after %d admissions: %+v, %v", b.name, 3*unreported, s.Rates, err)
						}
					}
					w.wantHeldBack(0)
				})
			})
		}
	}
}

func TestCrashHoldsBackOneAllowanceForOnePeriod(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.rules = withLimits("name=a,rate=1000/m")
		all := w.startReady(3, withDisk)
		time.Sleep(5 * time.Second)
		w.makeBusy(all...)
		b, crashed := w.others(w.leader("cache"))[0], time.Now()
		b.crash()
		time.Sleep(3 * time.Second) // 1.5 s of silence, seen in the next of the entries that are a second apart
		w.wantHeldBack(15)

		w.net.Heal()
		b.start()
		time.Sleep(time.Until(crashed.Add(63 * time.Second))) // the lease of 5 s began up to 1 s before the crash
		w.wantHeldBack(15)
		time.Sleep(time.Until(crashed.Add(67 * time.Second)))
		w.wantHeldBack(0)
	})
}

func TestFewRequestsWaitForAnElectionWithAllowances(t *testing.T) {
	const keys, perTick, tick = 50_000, 50, 10 * time.Millisecond
	for _, allowance := range []string{"on", "off"} {
		t.Run("allowance="+allowance, func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				w.rules = withLimits("name=a,rate=1000/m,allowance=" + allowance)
				all := w.startReady(3)
				time.Sleep(5 * time.Second)
				rng := rand.New(rand.NewPCG(1, 2))
				var wg sync.WaitGroup
				var waited atomic.Int64

				send := func(to []*simMachine) {
					for i := range perTick {
						path := fmt.Sprint("/a/", rng.IntN(keys))
						wg.Go(func() {
							start := time.Now()
							if status := to[i%len(to)].get(path); status != http.StatusOK {
								w.t.Errorf("at %v: status %d", w.now(), status)
							}
							if time.Since(start) > tick {
								waited.Add(1)
							}
						})
					}
					time.Sleep(tick)
				}

				for range time.Second / tick {
					send(all)
				}
				wg.Wait()
				waited.Store(0)

				w.leader("cache").crash()
				crashed, sent := time.Now(), 0
				for ; w.leader("cache") == nil && !w.t.Failed(); sent += perTick {
					send(w.live())
				}

				election := time.Since(crashed)
				wg.Wait()
				percent := 100 * float64(waited.Load()) / float64(sent)
				w.t.Logf("%.1f %% of %d requests waited during an election of %v", percent, sent, election)
				if ok := map[string]bool{"on": percent < 5, "off": percent > 90}; !ok[allowance] {
					w.t.Error("want under 5 % with allowances, and over 90 % without")
				}
			})
		})
	}
}

// A report counts its requests later than they were admitted. That costs most in a period of 1 s.
func TestSaturatingClientGetsMostOfItsRateWithAllowances(t *testing.T) {
	const rate, seconds, burstsPerSecond = 600, 20, 50
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				w.rules = withLimits(fmt.Sprintf("name=a,rate=%d/s", rate))
				all := w.startReady(3)
				w.net.Delay(time.Millisecond, 0)
				admitted := burst(all[:nodes], "/a/k", 2*rate*seconds, 2*rate/burstsPerSecond, time.Second/burstsPerSecond)
				percent := admitted * 100 / (rate * seconds)
				w.t.Logf("%d %% of the rate admitted; %d from the memory of the first node", percent, all[0].fromMemory())

				if percent < 85 || all[0].fromMemory() == 0 {
					w.t.Error("want at least 85 %, partly from memory")
				}
			})
		})
	}
}
