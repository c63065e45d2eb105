//go:build simulation

package node

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/jobs/cron"
)

// slowGrace is the time that the slow programs of these tests take to stop.
const slowGrace = 30 * time.Second

// withSlowLegions adds the legions green and red, which start after blue.
func withSlowLegions(b *simMachine) {
	for _, name := range []string{"green", "red"} {
		l := b.cfg.Legions[0]
		l.Name = name
		l.Timing.StopGrace = slowGrace
		b.cfg.Legions = append(b.cfg.Legions, l)
	}
}

func (c *simCluster) wantLordOfSlowLegions(within time.Duration, b *simMachine) {
	c.t.Helper()
	c.eventually(within, b.name+" is lord of green and red", func() bool {
		return b.running().legion("green").IsLord() && b.running().legion("red").IsLord()
	})
}

// withSlowJob adds a local cron job that takes slowGrace to stop.
func withSlowJob(b *simMachine) {
	everyMinute, _, err := cron.ParseLine("-1 -1 -1 -1 -1 slow")
	if err != nil {
		b.w.t.Fatal(err)
	}

	b.cfg.Crons = []cron.Job{{Name: "slow", Named: true, Command: "slow", Schedule: everyMinute, Zone: time.UTC}}
	b.w.job = func(_ *simMachine, ctx context.Context, _ cron.RunRequest) cron.RunResult {
		<-ctx.Done()
		time.Sleep(slowGrace)
		return cron.RunResult{}
	}
}

func TestShutdownStopsJobsAndLegionsTogether(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.legion.Timing.StopGrace = time.Second
		all := w.startReady(3, withSlowLegions, withSlowJob)
		time.Sleep(time.Minute) // the job starts
		w.wantLordOfSlowLegions(time.Second, all[2])
		w.makeLeader("control", all[2])
		w.ignoreSIGTERM.Store(true)

		start := time.Now()
		all[2].cancel()
		w.wantLord(3*time.Second, all[1])

		// The legion still elects lords, although the raft leader has left it.
		all[0].blue().SetValor(100)
		w.wantLord(3*time.Second, all[0])

		all[2].stop()
		if took := time.Since(start); took < slowGrace || took > slowGrace+3*time.Second {
			t.Errorf("the shutdown took %v, want just over %v", took, slowGrace)
		}
		w.wantLordOfSlowLegions(time.Second, all[1])
	})
}

func TestStatusOmitsLegionThatStoppingNodeHasLeft(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withSlowJob)
		time.Sleep(time.Minute) // the job starts
		stopping := all[2].running()
		all[2].cancel()
		time.Sleep(slowGrace / 2)

		if s := stopping.Status(); len(s.Legions)+len(s.Health.Legions) > 0 {
			t.Errorf("the stopping node still reports %+v and %+v", s.Legions, s.Health.Legions)
		}
		if l := all[0].running().Status().Health.Legions[0]; l.Lord != all[1].name || len(l.Members) != 2 {
			t.Errorf("another node reports %+v, want the lord %s and 2 members", l, all[1].name)
		}
	})
}

func TestShutdownLeavesUWSGIElectionWhenItsLegionHasStopped(t *testing.T) {
	runSim(t, func(w *simCluster) {
		const grace = 8 * time.Second // longer than the tolerance of uWSGI's election
		w.legion.Timing.StopGrace = grace
		b := w.start(1, standalone, withLegionAddress, withSlowLegions)[0]
		external := w.startExternal(5)
		w.wantLord(20*time.Second, b)
		w.wantLordOfSlowLegions(20*time.Second, b)
		w.ignoreSIGTERM.Store(true)

		start := time.Now()
		b.cancel()
		w.eventually(grace+3*time.Second, "the node has left and the external member is elected", func() bool {
			return external.View().Elected && external.valors() == ""
		})
		if took := time.Since(start); took < grace {
			t.Errorf("the external member was elected after %v, but the daemons ran for %v", took, grace)
		}
	})
}

// The simulation checks that no two workloads of a legion overlap.
func TestFaultDuringShutdownOverlapsNoEpochs(t *testing.T) {
	for name, inject := range map[string]func(*simMachine){
		"kill":      (*simMachine).kill,
		"crash":     (*simMachine).crash,
		"partition": func(b *simMachine) { b.w.net.Isolate(b.name) },
	} {
		t.Run(name, func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				all := w.startReady(3, withSlowLegions)
				w.wantLordOfSlowLegions(20*time.Second, all[2])
				time.Sleep(time.Second)
				w.ignoreSIGTERM.Store(true)
				defer w.ignoreSIGTERM.Store(false)

				all[2].cancel()
				time.Sleep(slowGrace / 2)
				w.wantLord(0, all[1])
				inject(all[2])
				w.wantLordOfSlowLegions(10*time.Second, all[1])
			})
		})
	}
}

func TestHandoverWaitsForLordCallback(t *testing.T) {
	const s, hung = time.Second, 20 * time.Second
	post := func(path string) func(*simMachine) {
		return func(b *simMachine) {
			if err := b.callAPI("POST /v1/"+path, new(any)); err != nil {
				b.w.t.Errorf("%s: %v", path, err)
			}
		}
	}
	preempt := func(b *simMachine) { b.w.machine(2).blue().SetValor(100) }
	partitionDuringWait := func(b *simMachine) {
		preempt(b)
		time.Sleep(s / 2)
		b.w.net.Isolate(b.name)
	}

	for name, tt := range map[string]struct {
		end          func(lord *simMachine)
		needs, grace time.Duration
		from, to     time.Duration // bounds of the time from the cancellation to the next lord
	}{
		"drain":                     {post("drain"), s, 10 * s, s, s + s/4},
		"step-down":                 {post("legions/blue/step-down"), s, 10 * s, s, s + s/4},
		"preemption":                {preempt, s, 10 * s, s, s + s/4},
		"prompt callback":           {preempt, 0, 10 * s, 0, s / 4},
		"hung callback":             {preempt, hung, 10 * s, 5 * s, 5*s + s/4},
		"short stop-grace":          {preempt, hung, 2 * s, 2 * s, 2*s + s/4},
		"shutdown waits once":       {(*simMachine).stop, hung, 10 * s, 5 * s, 5*s + s/2},
		"lost lease":                {(*simMachine).disconnectGuardians, hung, 10 * s, 0, s},
		"partition during the wait": {partitionDuringWait, hung, 10 * s, 4 * s, 10 * s},
	} {
		t.Run(name, func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				var armed atomic.Bool
				canceled := make(chan time.Time, 1)
				w.legion.Timing.StopGrace = tt.grace
				all := w.startReady(3, func(b *simMachine) {
					b.embedding.Lords = []LordFunc{{Legion: "blue", Run: func(ctx context.Context) {
						<-ctx.Done()
						if armed.CompareAndSwap(true, false) {
							canceled <- time.Now()
							time.Sleep(tt.needs)
						}
					}}}
				})
				defer time.Sleep(tt.needs) // the callback must end within the test
				time.Sleep(6 * s)          // all components have started

				epoch := all[2].epoch()
				armed.Store(true)
				w.runs.Go(func() { tt.end(all[2]) })
				start := <-canceled
				w.eventually(tt.to, "there is a next lord", func() bool { return len(w.lords()) > 0 && all[1].epoch() > epoch })
				if took := time.Since(start); took < tt.from {
					t.Errorf("the next lord started after %v, want at least %v", took, tt.from)
				}
				time.Sleep(s) // the request returns
			})
		})
	}
}
