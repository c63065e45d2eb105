//go:build integration

package daemons

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/fakevoter"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// ignoreSIGTERM is a command that runs until it gets SIGKILL.
const ignoreSIGTERM = "trap '' TERM; while :; do sleep 0.05; done"

// runner returns a job runner that runs legion jobs under the guardian lord.
func (f *fixture) runner(lord *Guardian) *JobRunner {
	return NewJobRunner(f.spec(), "", func(string) *Guardian { return lord }, testLog(f.t))
}

func TestJobResults(t *testing.T) {
	for name, tt := range map[string]struct {
		job  Job
		want JobResult
	}{
		"output and environment": {
			Job{Command: "echo $COHORT_NODE $WHAT; echo second >&2", Env: []string{"WHAT=a b"}},
			JobResult{Tail: []string{"n1 a b", "second"}},
		},
		"more output than is kept": {
			Job{Command: "seq 1 100000"},
			JobResult{Tail: strings.Fields("99981 99982 99983 99984 99985 99986 99987 99988 99989 99990 99991 99992 99993 99994 99995 99996 99997 99998 99999 100000")},
		},
		"a failure":         {Job{Command: "exit 3"}, JobResult{Code: 3}},
		"a signal":          {Job{Command: "kill -USR1 $$"}, JobResult{Code: -1, Signal: unix.SIGUSR1}},
		"no such program":   {Job{Command: "/nowhere/at/all 2>/dev/null"}, JobResult{Code: 127}},
		"timeout":           {Job{Command: "exec sleep 1000", Timeout: 50 * time.Millisecond}, JobResult{Code: -1, Signal: unix.SIGTERM, TimedOut: true}},
		"ignores SIGTERM":   {Job{Command: ignoreSIGTERM, Timeout: 2 * time.Second}, JobResult{Code: -1, Signal: unix.SIGKILL, TimedOut: true}},
		"no command at all": {Job{Command: " "}, JobResult{Code: -1, Err: errInvalidCommand}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			tt.job.Name = "once"
			got := f.runner(nil).Run(t.Context(), tt.job)
			if left := f.liveProcesses(); len(left) > 0 {
				t.Errorf("%d processes are still alive", len(left))
			}
			if (got.Err != nil) != (tt.want.Err != nil) || got.Code != tt.want.Code || got.Signal != tt.want.Signal || got.TimedOut != tt.want.TimedOut {
				t.Errorf("Run(%+v) = %+v, want %+v", tt.job, got, tt.want)
			}

			slices.Sort(got.Tail) // the order of stdout and stderr is undefined
			slices.Sort(tt.want.Tail)
			if !slices.Equal(got.Tail, tt.want.Tail) {
				t.Errorf("Tail = %q, want %q", got.Tail, tt.want.Tail)
			}
			if left, _ := listStateFiles(f.spec().StateDir); len(left) != 0 {
				t.Errorf("state files %q remain", left)
			}
		})
	}
}

// A job's background processes are killed when the job exits.
func TestJobLeavesNothingBehind(t *testing.T) {
	withAndWithoutCgroup(t, func(t *testing.T, opt startOptions) {
		f := newFixture(t)
		c := f.spec("sleep 2000")
		c.Legion = "blue" // the Spec has no lease
		g := f.startGuardian(c, opt, testLog(t))
		o := f.runner(g).Run(t.Context(), Job{Name: "once", Legion: "blue", Command: "(setsid sleep 1000 &); sleep 999 & echo done"})
		if o.Code != 0 || o.Err != nil || !slices.Equal(o.Tail, []string{"done"}) {
			t.Errorf("Run = %+v", o)
		}
		if n := f.countContaining("sleep 1000") + f.countContaining("sleep 999"); n > 0 {
			t.Errorf("%d job processes are still alive", n)
		}
		f.awaitRunning("sleep 2000", 1) // the guardian's daemon is unaffected
	})
}

func TestJobContinuesWithBackgroundWork(t *testing.T) {
	for name, tt := range map[string]struct {
		job  Job
		want string
	}{
		"timeout replaces the default": {Job{Command: "(sleep 1; (sleep 0.2; echo done) &) &", Timeout: time.Hour, BackgroundTimeout: 1}, "exit status 0 [done]"},
		"default timeout":              {Job{Command: "sleep 1000 &", BackgroundTimeout: time.Second}, "exit status 0 (timed out) []"},
		"agent":                        {Job{Command: "(sleep 0.2; exec setsid sleep 1000) &", BackgroundTimeout: time.Minute}, "exit status 0 []"},
		"failed command":               {Job{Command: "sleep 1000 & exit 3", BackgroundTimeout: time.Minute}, "exit status 3 []"},
		"other process group": {
			Job{Command: `bash -c 'set -m; (trap "echo term" TERM; sleep 1000 & wait) &' 2>/dev/null`, BackgroundTimeout: 2 * time.Second},
			"exit status 0 (timed out) [term]",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			o := f.runner(nil).Run(t.Context(), tt.job)
			if got := fmt.Sprint(o, o.Tail); got != tt.want {
				t.Errorf("Run = %s, want %s", got, tt.want)
			}
			if left := f.liveProcesses(); len(left) > 0 {
				t.Errorf("%d processes are still alive", len(left))
			}
		})
	}
}

func TestJobStopsWhenContextIsCanceled(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	var o JobResult
	var wg sync.WaitGroup
	wg.Go(func() {
		o = f.runner(nil).Run(ctx, Job{Name: "once", Command: "trap 'echo bye; exit 0' TERM; echo up; while :; do sleep 0.05; done"})
	})

	f.awaitRunning("trap", 1)
	cancel()
	wg.Wait()
	if len(f.liveProcesses()) > 0 || !errors.Is(o.Err, context.Canceled) {
		t.Errorf("Run = %+v with %d programs left, want the context's error and none", o, len(f.liveProcesses()))
	}
}

// A job's guardian is paused when the node shuts down. The job must still be killed, and Run must return.
func TestJobIsKilledWhenItsGuardianIsPaused(t *testing.T) {
	f := newFixture(t)
	r := f.runner(nil)
	r.spec.Timing.StopGrace = 100 * time.Millisecond
	ctx, cancel := context.WithCancel(t.Context())
	var o JobResult
	var wg sync.WaitGroup
	wg.Go(func() { o = r.Run(ctx, Job{Name: "once", Command: "exec sleep 1000"}) })

	f.awaitRunning("sleep 1000", 1)
	unix.Kill(f.awaitFirstProcess().PPID, unix.SIGSTOP) // the job's guardian
	cancel()
	wg.Wait()
	if len(f.liveProcesses()) > 0 || !errors.Is(o.Err, context.Canceled) {
		t.Errorf("Run = %+v with %d programs left, want the context's error and none", o, len(f.liveProcesses()))
	}
}

// A job that waits for a lord hook which then fails has not started, so the next lord may run it.
func TestJobIsDeferredWhenLordHookFails(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	c := f.spec("sleep 1000")
	c.Legion, c.LordHooks = "blue", []string{"sleep 3; false"}
	o := f.runner(f.startGuardian(c, startOptions{}, testLog(t))).Run(t.Context(), Job{Name: "once", Legion: "blue", Command: "echo >> " + f.path("ran")})
	if !errors.Is(o.Err, ErrDeferredToNextLord) || len(f.lines("ran")) > 0 {
		t.Errorf("Run = %+v, want ErrDeferredToNextLord; job ran %d times", o, len(f.lines("ran")))
	}
}

// Concurrent jobs under one guardian each get their own exit code and output.
func TestConcurrentJobsGetTheirOwnResults(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	c := f.spec()
	c.Legion = "blue"
	r := f.runner(f.startGuardian(c, startOptions{}, testLog(t)))
	var wg sync.WaitGroup

	for i := range 20 {
		wg.Go(func() {
			j := Job{Name: "once", Legion: "blue", Command: fmt.Sprintf("echo %d; exit %d", i, i)}
			if o := r.Run(t.Context(), j); o.Code != i || !slices.Equal(o.Tail, []string{fmt.Sprint(i)}) {
				t.Errorf("job %d: %+v", i, o)
			}
		})
	}
	wg.Wait()
}

// A legion's job starts after the lord hooks and does not outlive the lease.
func TestLegionJobRunsAfterHooksAndWithinLease(t *testing.T) {
	withAndWithoutCgroup(t, func(t *testing.T, opt startOptions) {
		f := newFixture(t)
		p := newHeartbeatFile(t)
		c := f.leasedSpec()
		c.LordHooks = []string{"sleep 0.3; echo hook >> " + f.path("order")}
		g := f.startGuardian(c, opt, testLog(t))
		r := f.runner(g)
		var o JobResult
		var wg sync.WaitGroup
		wg.Go(func() {
			o = r.Run(t.Context(), Job{Name: "once", Legion: "blue", Command: "echo $COHORT_LEGION:$COHORT_EPOCH >> " + f.path("order") + "; trap '' TERM; " + p.command() + "; true"})
		})

		last := awaitRenewed(t, g, "heartbeats", func() bool { return p.last(t) > 0 })
		wg.Wait()
		if now := (clock.System{}).Now(); now.MaxSince(last) >= testTiming.Lease || p.last(t) >= last.Boot+testTiming.Lease {
			t.Errorf("job was alive %v after the last renewal, lease is %v", now.MaxSince(last), testTiming.Lease)
		}
		if !errors.Is(o.Err, ErrNotLord) {
			t.Errorf("Run = %+v, want ErrNotLord", o)
		}
		if got := strings.Join(f.lines("order"), " "); got != "hook blue:7" {
			t.Errorf("ran %q, want the hook first", got)
		}
		awaitClosed(t, "down", g.Down(), longTimeout)
		if o := r.Run(t.Context(), Job{Name: "once", Legion: "blue", Command: "true"}); !errors.Is(o.Err, ErrNotLord) {
			t.Errorf("Run after the epoch = %+v, want ErrNotLord", o)
		}
		if o := f.runner(nil).Run(t.Context(), Job{Name: "once", Legion: "blue", Command: "true"}); !errors.Is(o.Err, ErrNotLord) {
			t.Errorf("without an epoch Run = %+v, want ErrNotLord", o)
		}
	})
}

// SIGKILL of the node kills its jobs.
func TestJobExitsWhenNodeIsKilled(t *testing.T) {
	withAndWithoutCgroup(t, func(t *testing.T, opt startOptions) {
		f := newFixture(t)
		n := f.startNodeWith(nodeConfig{Spec: f.spec(), NoCgroup: opt.noCgroup, Job: &Job{Name: "once", Command: "(setsid sleep 1000 &); " + ignoreSIGTERM}})
		await(t, "the job runs", longTimeout, func() bool { return f.countContaining("trap") == 1 && f.countExact("sleep 1000") == 1 })
		n.signal(unix.SIGKILL)
		f.awaitNone(longTimeout)
	})
}

// The release ticket, which lets the next lord start, is sent only after all jobs have exited.
func TestTicketIsSentAfterLastJobExits(t *testing.T) {
	withAndWithoutCgroup(t, func(t *testing.T, opt startOptions) {
		f := newFixture(t)
		var early atomic.Bool
		v := fakevoter.NewVoter(t, func(int64) string {
			early.Store(early.Load() || len(f.liveProcesses()) > 0)
			return "A"
		})

		c := f.leasedSpec("sleep 1000")
		c.Timing.Lease = 10 * time.Second
		c.Ticket, c.Voters = []byte("sealed"), []string{v.Addr}
		n := f.startNodeWith(nodeConfig{Spec: c, NoCgroup: opt.noCgroup, Renew: 50 * time.Millisecond, Job: &Job{Name: "once", Legion: "blue", Command: ignoreSIGTERM}})
		f.awaitRunning("trap", 1)
		f.awaitRunning("sleep 1000", 1)

		n.signal(unix.SIGKILL)
		select {
		case <-v.Tickets:
		case <-time.After(longTimeout):
			t.Fatal("no ticket")
		}

		if early.Load() {
			t.Error("ticket was sent while a process was alive")
		}
	})
}

// A job keeps running across an upgrade, and the new binary logs its result.
func TestJobSurvivesUpgrade(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	r := f.runner(nil)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	var o JobResult
	var wg sync.WaitGroup
	wg.Go(func() {
		o = r.Run(ctx, Job{Name: "once", Command: "echo up >> " + f.path("up") + "; until test -e " + f.path("go") + "; do sleep 0.01; done; exit 4"})
	})

	await(t, "up", longTimeout, func() bool { return len(f.lines("up")) == 1 })
	r.PrepareHandoff()
	cancel()
	wg.Wait()
	if !errors.Is(o.Err, ErrStillRunning) || len(r.Handoffs()) != 1 {
		t.Fatalf("Run = %+v with %d handoffs, want ErrStillRunning and one handoff", o, len(r.Handoffs()))
	}
	if o := r.Run(t.Context(), Job{Name: "once", Command: "true"}); !errors.Is(o.Err, ErrUpgrading) {
		t.Errorf("later Run = %+v, want ErrUpgrading", o)
	}

	var logged strings.Builder
	g, err := Adopt(*r.Handoffs()[0], "", bufferLog(&logged))
	if err != nil {
		t.Fatal(err)
	}
	f.awaitRunning("until", 1)

	next := f.runner(nil)
	next.Adopt(g)
	if err := os.WriteFile(f.path("go"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	awaitClosed(t, "guardian to exit after its job", g.Down(), longTimeout)
	if !strings.Contains(logged.String(), `result="exit status 4"`) {
		t.Errorf("new binary logged %s, want exit status 4", logged.String())
	}

	ctx, cancel = context.WithCancel(t.Context())
	cancel()
	if err := next.Serve(ctx, func() {}); err != nil {
		t.Error(err)
	}
}

func TestJobResultSurvivesExitBeforeDetach(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	c := f.spec()
	c.Legion = "blue" // the Spec has no lease
	g, err := Start(c, "", testLog(t))
	if err != nil {
		t.Fatal(err)
	}

	r := f.runner(g)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var wg sync.WaitGroup
	wg.Go(func() {
		r.Run(ctx, Job{Name: "once", Legion: "blue", Command: "until test -e " + f.path("go") + "; do sleep 0.01; done; exit 4"})
	})
	f.awaitRunning("until", 1)
	r.PrepareHandoff()
	cancel()
	wg.Wait()

	f.runner(g).Run(t.Context(), Job{Name: "later", Legion: "blue", Command: "touch " + f.path("go") + "; sleep 0.5"})
	h, err := g.Detach()
	if err != nil {
		t.Fatal(err)
	}
	g, err = Adopt(*h, "", testLog(t))
	if err != nil {
		t.Fatal(err)
	}

	await(t, "the result", longTimeout, func() bool {
		o, ok := g.TakeInheritedResult(nil)
		return ok && o.Code == 4
	})
	g.Stop(0)
	awaitClosed(t, "guardian to exit", g.Down(), longTimeout)
}

// Shutting down the new binary stops the jobs that it adopted.
func TestAdoptedJobStopsAtShutdown(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	r := f.runner(nil)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	var wg sync.WaitGroup
	wg.Go(func() { r.Run(ctx, Job{Name: "once", Command: ignoreSIGTERM}) })
	f.awaitRunning("trap", 1)
	r.PrepareHandoff()
	cancel()
	wg.Wait()
	g, err := Adopt(*r.Handoffs()[0], "", testLog(t))
	if err != nil {
		t.Fatal(err)
	}

	next := f.runner(nil)
	next.Adopt(g)
	if err := next.Serve(ctx, func() {}); err != nil {
		t.Error(err)
	}
	if n := len(f.liveProcesses()); n > 0 {
		t.Errorf("%d processes are still alive", n)
	}
}
