package node

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
)

// measureFailover injects a fault into the lord n3, and checks that n2 becomes lord in time, with a higher epoch.
func (c *simCluster) measureFailover(within time.Duration, inject func(old *simMachine)) {
	c.t.Helper()
	successor, old := c.machine(2), c.machine(3)
	first := old.epoch()
	start := time.Now()
	inject(old)
	c.eventually(within-time.Since(start), successor.name+" is lord", successor.isLord)
	c.t.Logf("%s became lord after %v", successor.name, time.Since(start))
	if e := successor.epoch(); e <= first {
		c.t.Errorf("epoch %d after %d, want a greater one", e, first)
	}
	c.wantStableLord(10*time.Second, successor)
}

func TestFailoverElectsNextHighestValor(t *testing.T) {
	for name, tt := range map[string]struct {
		within time.Duration
		befall func(old *simMachine)
	}{
		"its process is killed":    {500 * time.Millisecond, (*simMachine).kill},
		"its machine is lost":      {failoverBound(), (*simMachine).crash},
		"it shuts down gracefully": {time.Second, func(b *simMachine) { go b.stop() }},
	} {
		for where, place := range leaderPlacements {
			t.Run(name+", "+where, func(t *testing.T) {
				runSim(t, func(w *simCluster) {
					all := w.startReady(3)
					time.Sleep(5 * time.Second)
					place(w, all[2])
					w.eventually(time.Second, "the followers know the leader", func() bool { // only then do they detect its exit
						return all[0].running().control.Leader() != "" && all[1].running().control.Leader() != ""
					})
					w.measureFailover(tt.within, tt.befall)
					w.mustInc(all[0], "after")
				})
			})
		}
	}
}

func TestDrainTransfersLordshipAndLeadership(t *testing.T) {
	for where, place := range leaderPlacements {
		t.Run(where, func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				all := w.startReady(3)
				old := all[2]
				time.Sleep(5 * time.Second)
				w.makeLeader("cache", old)
				place(w, old)
				stop := w.flood(6, "n", all...)
				n := old.running()

				w.measureFailover(time.Second, func(*simMachine) {
					ctx, cancel := context.WithTimeout(context.Background(), time.Second)
					defer cancel()
					if err := n.Drain(ctx, true); err != nil {
						w.t.Errorf("Drain = %v, want no error", err)
					}
				})

				if w.leader("control") == old || w.leader("cache") == old {
					w.t.Errorf("the drained node still leads\n%s", w.state())
				}
				if !n.Status().Draining {
					w.t.Error("status does not show the drain")
				}
				if err := n.Drain(context.Background(), false); err != nil {
					w.t.Errorf("Drain off = %v, want no error", err)
				}
				w.wantLord(3*time.Second, old)
				stop().check(w, w.count(old, "n"))
			})
		})
	}
}

func TestStepDownFailsWithoutSuccessor(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, func(b *simMachine) {
			if b.name != "n3" {
				b.cfg.Legions[0].Valor = 0
			}
		})

		var apiErr *api.Error
		err := all[2].running().legionAdmin().StepDown(context.Background(), "blue", "")
		if !errors.As(err, &apiErr) || apiErr.Kind != api.Conflict {
			w.t.Errorf("StepDown without a successor = %v, want a conflict", err)
		}
		w.wantStableLord(10*time.Second, all[2])
	})
}

// Any four of seven nodes are a majority.
func TestClusterOfSevenSurvivesThreeCrashes(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.expect = 7
		all := w.startReady(7)
		dying := []*simMachine{all[6], all[5], all[4]} // the last machine is the lord
		for _, b := range dying {
			b.crash()
		}
		w.wantLord(2*failoverBound(), all[3])
		w.mustInc(all[0], "after")
	})
}

// Connection setup must tolerate high network latency.
func TestClusterFormsWithHighLatency(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.net.Delay(100*time.Millisecond, 0)
		w.mustInc(w.startReady(3)[0], "n")
	})
}

func TestNoIncrementIsLostOrCountedTwiceWhenLeadersDie(t *testing.T) {
	for name, inject := range map[string]func(*simMachine){"killed": (*simMachine).kill, "lost": (*simMachine).crash} {
		for _, group := range []string{"control", "cache"} {
			t.Run(group+" leader "+name, func(t *testing.T) {
				runSim(t, func(w *simCluster) {
					w.expect, w.opInterval = 5, 20*time.Millisecond
					all := w.startReady(5)
					w.net.Delay(20*time.Millisecond, 10*time.Millisecond) // keeps many operations in flight
					stop := w.flood(32, "n", all...)

					for range 2 { // five voters tolerate two failures
						time.Sleep(3 * time.Second)
						w.eventually(10*time.Second, "the group has a leader", func() bool { return w.leader(group) != nil })
						inject(w.leader(group))
					}

					time.Sleep(8 * time.Second)
					t := stop()
					w.t.Log(t)
					for _, b := range w.live() {
						t.check(w, w.count(b, "n"))
					}

					if len(w.lords()) != 1 {
						w.t.Errorf("lords %v, want one\n%s", w.lords(), w.state())
					}
				})
			})
		}
	}
}

// The leader is partitioned while many increments are in flight, and the callers wait indefinitely. The next leader
// commits entries whose responses were lost, and the followers resend them. Each must be applied once.
func TestRetriedIncrementIsAppliedOnce(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.opInterval, w.opTimeout = 10*time.Millisecond, time.Minute
		all := w.startReady(3)
		w.net.Delay(20*time.Millisecond, 10*time.Millisecond)

		for round := range 8 {
			key := fmt.Sprint("n", round)
			w.eventually(20*time.Second, "the cache group has a leader", func() bool { return w.leader("cache") != nil })
			leader := w.leader("cache")
			stop := w.flood(16, key, w.others(leader)...)
			time.Sleep(time.Second + time.Duration(7*round)*time.Millisecond)
			w.net.Isolate(leader.name)
			time.Sleep(4 * time.Second)
			t := stop()
			t.check(w, w.count(w.others(leader)[0], key))
			if t.unknown+t.refused+t.unanswered > 0 {
				w.t.Errorf("%v: want every increment acknowledged", t)
			}
			w.net.Heal()
			w.wantLord(20*time.Second, all[2])
		}
	})
}

func TestWritesResumeBeforeTheTimeoutAfterLeaderIsKilled(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.startReady(3)
		leader := w.leader("cache")
		follower := w.others(leader)[0]
		w.mustInc(follower, "k")
		start := time.Now()
		leader.kill()
		w.mustInc(follower, "k")
		if d := time.Since(start); d > 500*time.Millisecond {
			w.t.Errorf("the next write took %v, want at most half of cache-timeout", d)
		}
	})
}
