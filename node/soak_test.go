//go:build simulation

package node

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/node/internal/bootstrap"
)

// If cluster-expect is changed on only one node, every node warns about it once.
func TestClusterExpectMismatchIsLoggedOnce(t *testing.T) {
	runSim(t, func(w *simCluster) {
		log := new(logBuffer)
		w.log = slog.New(slog.NewTextHandler(log, nil))
		all := w.startReady(3, withDisk)
		all[1].cfg.Cluster.Expect = 5
		all[1].upgrade(200 * time.Millisecond)
		time.Sleep(bootstrap.ReloadGrace)

		if text := log.take(); strings.Contains(text, "cluster-expect") {
			t.Errorf("unexpected warning during the reload grace period:\n%s", text)
		}
		time.Sleep(3 * bootstrap.ReloadGrace)
		text := log.take()

		for _, want := range []string{"peer=n1 peer_expect=3 local_expect=5", "peer=n3 peer_expect=3 local_expect=5", "peer=n2 peer_expect=5 local_expect=3", "nodes=3 local_expect=5"} {
			if !strings.Contains(text, want) {
				t.Errorf("log does not contain %q", want)
			}
		}
		if got := strings.Count(text, "cluster-expect"); got != 5 {
			t.Errorf("%d warnings, want one for each other node, and one for the node count\n%s", got, text)
		}
	})
}

// The state machines are combined as in production. One replica applies the whole log, one reloads from its own
// snapshot, and one receives a snapshot from the leader.
func TestReplicasWithDifferentPastsHaveEqualDigests(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withDisk)
		all[0].stop()
		for i := range 2200 { // enough for a snapshot, with gaps among the items
			r := api.CacheRequest{Verb: "inc", Key: fmt.Sprint("k", i%50)}
			if i%7 == 0 {
				r.Verb = "del"
			}
			all[2].running().caches.Do(w.t.Context(), r) // a deleted key may be missing
		}

		time.Sleep(11 * time.Second)
		all[0].start()
		all[1].upgrade(200 * time.Millisecond)
		for i := range 14 {
			time.Sleep(10 * time.Second)
			w.mustInc(all[2], fmt.Sprint("new", i))
		}

		time.Sleep(time.Second)
		for _, b := range all {
			n, first := b.running(), all[0].running()
			for got, want := range map[*cachefsm.Group]*cachefsm.Group{n.control: first.control, n.cache: first.cache} {
				if d := want.Digests(); len(d) == 0 || !slices.Contains(got.Digests(), d[len(d)-1]) {
					w.t.Errorf("%s has digests %x, want the last of %x", b.name, got.Digests(), d)
				}
			}
		}
	})
}

// 1,000 runs become due while the lord keeps changing, by handover and by crash, also just as runs start. No run
// happens twice. A run may be lost only if its lord died between committing the claim and starting the job.
func TestLegionCronJobsRunAtMostOnceAcrossFailovers(t *testing.T) {
	const jobs, times, apart = 100, 10, 20 * time.Second
	runSim(t, func(w *simCluster) {
		e := w.withJobs(slices.Repeat([]string{fmt.Sprintf("@every %v x", apart)}, jobs)...)
		all := w.startReady(3)
		rng := rand.New(rand.NewPCG(1, 2))
		first := time.Now().UTC().Truncate(apart).Add(2 * apart)
		var deaths []time.Time

		for i := range times {
			// Change the lord once within about a millisecond or a second of the due time, and once later.
			off := rng.NormFloat64() * float64([]time.Duration{time.Millisecond, time.Second}[i%2])
			time.Sleep(time.Until(first.Add(time.Duration(i)*apart)) + time.Duration(off))

			if i%4 == 3 {
				deaths = append(deaths, time.Now())
				e.killLord()
			} else {
				e.moveLord(rng)
			}

			time.Sleep(5*time.Second + time.Duration(rng.IntN(int(5*time.Second))))
			e.moveLord(rng)
			for _, b := range all {
				if b.running() == nil {
					b.start()
				}
			}
		}
		time.Sleep(time.Until(first.Add(times*apart)) - time.Second)

		e.mu.Lock()
		defer e.mu.Unlock()
		lost := 0
		for i := range jobs * times {
			due := first.Add(time.Duration(i/jobs) * apart)
			key := fmt.Sprintf("job%d %s", i%jobs, due.Format(time.RFC3339))
			switch runs := e.runs[key]; {
			case len(runs) > 1:
				w.t.Errorf("%s ran %q, want once", key, runs)
			case len(runs) == 1:
			case slices.ContainsFunc(deaths, func(d time.Time) bool { return !d.Before(due) && d.Sub(due) < 100*time.Millisecond }):
				lost++
			default:
				w.t.Errorf("%s never ran", key)
			}
		}

		lords := w.workloads.epochs()
		w.t.Logf("%d runs due, %d lords, %d killed, %d runs lost with a lord", jobs*times, lords, len(deaths), lost)
		if lords < times {
			w.t.Errorf("only %d lords in %d rounds; the test did not exercise failover", lords, times)
		}
	})
}

// A healthy cluster is silent: no safety check fires, no election happens, and nothing is logged.
func TestQuietClusterLogsNothing(t *testing.T) {
	runSim(t, func(w *simCluster) {
		log := new(logBuffer)
		w.log = slog.New(slog.NewTextHandler(log, nil))
		all := w.startReady(3, withDisk)
		time.Sleep(time.Minute)
		log.take()
		for range *quietFor / time.Minute {
			w.count(all[0], "n")
			w.wantStableLord(time.Minute, all[2])
		}

		if text := log.take(); text != "" {
			t.Errorf("unexpected log output:\n%s", text)
		}
	})
}

func TestDifferenceWithoutMajorityStopsNoNode(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3)
		all[0].stop()
		w.mustInc(all[1], "n")
		all[2].damageState("cache")
		time.Sleep(2*cachefsm.DigestInterval + 30*time.Second)

		for _, b := range all[1:] {
			if !all[1].reportsDifference(b, "cache") {
				w.t.Errorf("no difference reported for %s: %+v", b.name, all[1].running().clusterHealth.Current().Problems)
			}
			w.mustInc(b, "n")
		}
	})
}

// The link of the node with the highest valor is down for 7 s and up for 14 s.
func TestFlappingLinkCausesAtMostThreeLordChanges(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, defaultElection)
		changes, epoch := 0, all[2].epoch()
		watch := func(d time.Duration) {
			for end := w.now() + d; w.now() < end; time.Sleep(100 * time.Millisecond) {
				if b := w.currentLord(); b != nil && b.epoch() != epoch {
					changes, epoch = changes+1, b.epoch()
					w.t.Logf("at %v: %s is lord", w.now(), b.name)
				}
			}
		}

		for end := w.now() + *flapFor; w.now() < end; {
			w.net.Isolate(all[2].name)
			watch(7 * time.Second)
			w.net.Heal()
			watch(14 * time.Second)
			if w.currentLord() == nil {
				w.t.Errorf("at %v: no lord", w.now())
			}
		}

		if changes == 0 || changes > 3 {
			w.t.Errorf("%d lord changes in %v, want 1 to 3", changes, *flapFor)
		}
	})
}

func TestVoterCatchesUpImmediatelyAfterTenMinutesAway(t *testing.T) {
	testRejoinedVoter(t, 10*time.Minute)
}

func TestLordCausesOneHandoverAfterTenMinutesAway(t *testing.T) { testReturningLord(t, 10*time.Minute) }
