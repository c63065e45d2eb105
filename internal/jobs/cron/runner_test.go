package cron

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/host"
)

// fixture runs a node's jobs with a fake executor. In a synctest bubble, time starts at midnight UTC on 1 January 2000.
type fixture struct {
	t           *testing.T
	dir         string
	runDuration time.Duration // of each run
	group       *fakeGroup

	mu          sync.Mutex
	refuseStart bool // commands fail with ErrNotStarted
	inherited   int
	background  int
	results     []RunResult // of inherited runs
	events      []host.Event
	runs        []string // "job scheduled started", with times as HH:MM:SS
}

func newFixture(t *testing.T) *fixture {
	return &fixture{t: t, dir: t.TempDir(), group: &fakeGroup{leases: lord.New()}}
}

func (f *fixture) run(ctx context.Context, o RunRequest) RunResult {
	start := time.Now()
	scheduled := "manual"
	for _, v := range o.Env {
		if text, ok := strings.CutPrefix(v, "COHORT_SCHEDULED="); ok {
			at, err := time.Parse(time.RFC3339, text)
			if err != nil {
				f.t.Error(err)
			}
			scheduled = at.Format("15:04:05")
		}
	}

	f.mu.Lock()
	if f.refuseStart {
		f.mu.Unlock()
		return RunResult{Code: -1, Err: ErrNotStarted}
	}

	f.runs = append(f.runs, fmt.Sprintf("%s %s %s", o.Name, scheduled, start.UTC().Format("15:04:05")))
	f.mu.Unlock()
	select {
	case <-time.After(f.runDuration):
	case <-ctx.Done():
		return RunResult{Code: -1, Err: ctx.Err(), Duration: time.Since(start)}
	}
	return RunResult{Duration: f.runDuration, Tail: []string{"done"}}
}

func (f *fixture) job(line string, change ...func(*Job)) Job {
	f.t.Helper()
	s, command, err := ParseLine(line)
	if err != nil {
		f.t.Fatal(err)
	}
	j := Job{Name: command, Command: command, Schedule: s, Zone: time.UTC}
	for _, c := range change {
		c(&j)
	}
	return j
}

func (f *fixture) deps() Deps {
	return Deps{
		Node: "n1", Incarnation: 1, Run: f.run, Dir: f.dir, Group: f.group, Leases: f.group.leases, Lordship: f.group.lordship, Log: slog.New(slog.DiscardHandler),
		Publish: func(e host.Event) { f.locked(func() { f.events = append(f.events, e) }) },
		Inherited: func(Job) (n int) {
			f.locked(func() { n = f.inherited })
			return n
		},
		Background: func(Job) (runs []BackgroundRun) {
			f.locked(func() { runs = slices.Repeat([]BackgroundRun{{Processes: []string{"sleep (pid 12)"}}}, f.background) })
			return runs
		},
		EndedByReload: func(uint64) bool { return false },
		InheritedResult: func(uint64, []string) (o RunResult, ok bool) {
			f.locked(func() {
				if ok = len(f.results) > 0; ok {
					o, f.results = f.results[0], f.results[1:]
				}
			})
			return o, ok
		},
	}
}

func (f *fixture) locked(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

// wantRecords compares the history of the first job, oldest first, with lines of "outcome first[-last]".
func (f *fixture) wantRecords(r *Runner, want ...string) {
	f.t.Helper()
	var got []string
	for _, run := range r.Status()[0].State.Runs {
		line := fmt.Sprint(run.Outcome, " ", run.Scheduled.UTC().Format(time.TimeOnly))
		if run.Until.After(run.Scheduled) {
			line += "-" + run.Until.UTC().Format(time.TimeOnly)
		}
		got = append(got, line)
	}
	if d := cmp.Diff(want, got); d != "" {
		f.t.Errorf("records (-want +got):\n%s", d)
	}
}

func runFirst(r *Runner) error {
	_, err := r.runNow(context.Background(), r.jobs[0])
	return err
}

// start runs jobs until the returned function is called.
func (f *fixture) start(jobs ...Job) (*Runner, func()) {
	ctx, cancel := context.WithCancel(f.t.Context())
	r := New(jobs, f.deps())
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := r.Run(ctx, func() {}); err != nil {
			f.t.Error(err)
		}
	})
	return r, func() {
		cancel()
		wg.Wait()
	}
}

func (f *fixture) want(runs ...string) {
	f.t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	slices.Sort(f.runs)
	slices.Sort(runs)
	if d := cmp.Diff(runs, f.runs); d != "" {
		f.t.Errorf("runs (-want +got):\n%s", d)
	}
	f.runs = nil
}

func sleepUntil(clock string) {
	at, err := time.Parse("15:04:05", clock)
	if err != nil {
		panic(err)
	}
	now := time.Now().UTC()
	today := now.Truncate(24 * time.Hour)
	time.Sleep(today.Add(time.Duration(at.Hour())*time.Hour + time.Duration(at.Minute())*time.Minute + time.Duration(at.Second())*time.Second).Sub(now))
}

func unique(j *Job)  { j.Unique = true }
func runOnce(j *Job) { j.CatchUp = true }

func TestJobsRunWhenTheyAreDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		time.Sleep(90 * time.Second)
		_, stop := b.start(b.job("*/2 * * * * two"), b.job("@every 45s steps"), b.job("0 12 * * * noon"))
		sleepUntil("00:04:29")
		stop()
		b.want("two 00:02:00 00:02:00", "two 00:04:00 00:04:00",
			"steps 00:01:30 00:01:30", "steps 00:02:15 00:02:15", "steps 00:03:00 00:03:00", "steps 00:03:45 00:03:45")
	})
}

// A run can start at any point in its scheduled minute, and a restart does not repeat it.
func TestRestartDoesNotRepeatRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		job := b.job("5 * * * * five")
		sleepUntil("00:05:20")
		_, stop := b.start(job)
		time.Sleep(10 * time.Second)
		stop()
		_, stop = b.start(job)
		sleepUntil("01:05:30")
		stop()
		b.want("five 00:05:00 00:05:20", "five 01:05:00 01:05:00")

		sleepUntil("02:06:00")
		_, stop = b.start(job)
		time.Sleep(time.Minute)
		stop()
		b.want() // the start window had passed
	})
}

func TestMissedRunIsSkippedOrCaughtUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		jobs := []Job{b.job("0 * * * * skip"), b.job("0 * * * * make-up", runOnce), b.job("30 23 * * * never-ran", runOnce)}
		_, stop := b.start(jobs...)
		sleepUntil("01:30:00")
		stop()

		b.want("skip 00:00:00 00:00:00", "skip 01:00:00 01:00:00", "make-up 00:00:00 00:00:00", "make-up 01:00:00 01:00:00")
		sleepUntil("04:20:00")
		r, stop := b.start(jobs...)
		sleepUntil("05:00:10")
		stop()

		for i, want := range []RunCounts{{Succeeded: 1, Missed: 1}, {Succeeded: 2}, {}} {
			if got := r.Status()[i].RunCounts; got != want {
				t.Errorf("counts of %s = %+v, want %+v", jobs[i].Name, got, want)
			}
		}
		b.want("skip 05:00:00 05:00:00", "make-up 04:00:00 04:20:00", "make-up 05:00:00 05:00:00")
	})
}

func TestFirstRunIsCaughtUpOnlyIfJobExistedThen(t *testing.T) {
	for name, tt := range map[string]struct {
		firstStart string
		options    []func(*Job)
		want       []string
	}{
		"the node was down":         {"02:00:00", []func(*Job){runOnce}, []string{"nightly 03:00:00 04:00:00"}},
		"the job was added later":   {"03:30:00", []func(*Job){runOnce}, nil},
		"the job skips missed runs": {"02:00:00", nil, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newFixture(t)
				job := b.job("0 3 * * * nightly", tt.options...)
				for _, at := range []string{tt.firstStart, "04:00:00", "05:00:00"} {
					sleepUntil(at)
					_, stop := b.start(job)
					time.Sleep(time.Minute)
					stop()
				}
				b.want(tt.want...)
			})
		})
	}
}

func TestUniqueJobDoesNotOverlap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		b.runDuration = 150 * time.Second
		_, stop := b.start(b.job("* * * * * one", unique), b.job("* * * * * many"))
		sleepUntil("00:05:10")
		stop()
		b.want("one 00:00:00 00:00:00", "one 00:02:00 00:02:30", "one 00:05:00 00:05:00",
			"many 00:00:00 00:00:00", "many 00:01:00 00:01:00", "many 00:02:00 00:02:00", "many 00:03:00 00:03:00", "many 00:04:00 00:04:00", "many 00:05:00 00:05:00")
	})
}

func TestRunsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		b.runDuration = 24 * time.Hour
		r, stop := b.start(b.job("* * * * * hangs"))
		sleepUntil("01:00:30")
		if s := r.Status()[0]; s.Running != maxRuns || len(s.State.Runs) != maxRuns+1 || s.State.Failure.Outcome != lord.RunMissed {
			t.Errorf("%d runs in progress, %d records; want %d, and one record of the missed times", s.Running, len(s.State.Runs), maxRuns)
		}

		stop()
		b.runDuration = 0
		r, stop = b.start(b.job("@every 1s short"))
		time.Sleep(time.Minute + time.Millisecond)
		if s := r.Status()[0]; s.Running != 0 || len(s.State.Runs) != lord.MaxRuns || time.Since(s.State.Runs[lord.MaxRuns-1].Started) > time.Second {
			t.Errorf("%d runs in progress, %d in the history; want the last %d", s.Running, len(s.State.Runs), lord.MaxRuns)
		}
		stop()
	})
}

// Job history survives a restart, and a run that was in progress when the node died has an unknown outcome.
func TestHistorySurvivesRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		b.runDuration = 10 * time.Second
		job := b.job("@hourly kept")
		_, stop := b.start(job)
		time.Sleep(5 * time.Second)
		file := filepath.Join(b.dir, job.Key()+".json")
		asOfDeath, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}

		stop()
		r, stop := b.start(job)
		b.wantRecords(r, "interrupted 00:00:00")
		stop()
		sleepUntil("00:10:00")

		for text, want := range map[string][]string{string(asOfDeath): {"unknown 00:00:00"}, "": nil, "[": nil} {
			if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			r, stop := b.start(job)
			time.Sleep(reportWait + 2*time.Second)

			if b.wantRecords(r, want...); len(r.Problems()) != len(want) {
				t.Errorf("problems: %+v", r.Problems())
			}
			stop()
		}
	})
}

func TestRunNowStartsJobUnlessBusy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		b.runDuration = time.Minute
		sleepUntil("00:10:00")
		r, stop := b.start(b.job("@daily on-demand", unique))
		time.Sleep(time.Second)

		if err := runFirst(r); err != nil {
			t.Error(err)
		}
		if err := runFirst(r); err == nil {
			t.Errorf("runNow of a running unique job: %v", err)
		}

		synctest.Wait()
		stop()
		b.want("on-demand manual 00:10:01")
		if err := runFirst(r); err == nil {
			t.Errorf("runNow after Run returned: %v", err)
		}
	})
}

// After StopScheduling no job starts, and the new binary runs the jobs that became due during the upgrade.
func TestStopSchedulingLeavesDueJobsToNextBinary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		job := b.job("* * * * * often")
		r, stop := b.start(job)
		sleepUntil("00:00:59")
		r.StopScheduling()
		sleepUntil("00:01:03")

		if err := runFirst(r); err == nil {
			t.Errorf("runNow = %v, want an error", err)
		}
		stop()
		_, stop = b.start(job)
		time.Sleep(time.Second)
		stop()
		b.want("often 00:00:00 00:00:00", "often 00:01:00 00:01:03")
	})
}

// A run that is left to the new binary is not recorded as started, however late that binary starts.
func TestStopSchedulingDuringStartRecordsNoRun(t *testing.T) {
	b := newFixture(t)
	b.group.setLord(true)
	defer b.group.setLord(false)
	for _, legion := range []string{"", "web"} {
		r := New([]Job{b.job("* * * * * often", func(j *Job) { j.Legion = legion })}, b.deps())
		r.runCtx = t.Context()
		r.StopScheduling()
		r.startScheduled(r.jobs[0], b.claimOfThisMinute(), time.Time{}) // startIfDue decided on this before StopScheduling
		if b.wantRecords(r); !r.jobs[0].last.IsZero() {
			t.Errorf("legion %q: the new binary would consider %v done", legion, r.jobs[0].last)
		}
	}
	b.want()
}

func (f *fixture) claimOfThisMinute() lord.Run {
	now := time.Now()
	return lord.Run{Scheduled: now.Truncate(time.Minute), Until: now.Truncate(time.Minute), Started: now, Epoch: f.group.epoch, Outcome: lord.RunRunning}
}

// The claim of a run that has already started is not withdrawn, or the next lord would repeat the run.
func TestStartedRunIsNotUnclaimed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		b.group.setLord(true)
		defer b.group.setLord(false)
		job := b.job("* * * * * agreed", inLegion)
		b.group.apply(lord.AddRun("web", job.Key(), 1, time.Time{}, b.claimOfThisMinute())) // by the previous binary
		time.Sleep(time.Second)
		r := New([]Job{job}, b.deps())
		r.runCtx = t.Context()
		r.startScheduled(r.jobs[0], b.claimOfThisMinute(), time.Time{})
		b.wantRecords(r, "running 00:00:00")
		b.want()
	})
}

func TestJitterIsDeterministicAndBounded(t *testing.T) {
	var h Job
	h.Schedule, h.Jitter, h.Zone = parseLine(t, "@hourly"), 10*time.Minute, time.UTC
	at := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	delays := map[time.Duration]bool{}

	for i := range 100 {
		d := h.jitterDelay(at.Add(time.Duration(i)*time.Hour), "n1")
		if d < 0 || d >= h.Jitter || d != h.jitterDelay(at.Add(time.Duration(i)*time.Hour), "n1") {
			t.Errorf("delay %v, want always the same below %v", d, h.Jitter)
		}
		delays[d] = true
	}

	if len(delays) < 90 || h.jitterDelay(at, "n1") == h.jitterDelay(at, "n2") {
		t.Errorf("%d delays for 100 times; n1 %v, n2 %v", len(delays), h.jitterDelay(at, "n1"), h.jitterDelay(at, "n2"))
	}
	if h.Legion = "web"; h.jitterDelay(at, "n1") != h.jitterDelay(at, "n2") {
		t.Error("the jitter of a legion job differs between nodes")
	}
	if err := h.Check(); err != nil {
		t.Error(err)
	}
	if h.Jitter = time.Hour; h.Check() == nil {
		t.Error("a jitter as long as the time between two runs was accepted")
	}

	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		r, stop := b.start(b.job("@hourly late", func(j *Job) { j.Jitter = 10 * time.Minute }))
		sleepUntil("01:30:00")

		for _, run := range r.Status()[0].State.Runs {
			if d := run.Started.Sub(run.Scheduled); d <= 0 || d > 10*time.Minute+time.Second {
				t.Errorf("a run for %v began %v later", run.Scheduled, d)
			}
		}

		stop()
		if len(b.runs) != 2 {
			t.Errorf("runs %q, want two", b.runs)
		}
	})
}

// A clock that was years ahead does not block a job, and a clock that is set back a little does not repeat it.
func TestClockStepsNeitherBlockNorRepeatJobs(t *testing.T) {
	b := newFixture(t)
	r := New([]Job{b.job("* * * * * minutely")}, b.deps())
	j, now := r.jobs[0], time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	due := func(last time.Time) time.Time {
		j.last = last
		from := j.lastScheduled(now)
		at, _ := j.due(from, now, "n1")
		return at
	}

	if at := due(now.AddDate(5, 0, 0)); !at.Equal(now) {
		t.Errorf("after a clock that was five years ahead %v is due, want %v", at, now)
	}
	if at := due(now.Add(5 * time.Minute)); !at.IsZero() {
		t.Errorf("after a clock that was five minutes ahead %v is due, want nothing until they are over", at)
	}

	j.last = now
	j.lastScheduled(time.Unix(0, 0)) // some machines boot with the clock at 1970
	if last := j.lastScheduled(now); !last.Equal(now) {
		t.Errorf("after a clock that was behind for a while the last run is %v, want %v", last, now)
	}
}

// fakeGroup is a control group of one node, in which the test decides whether that node is the lord of "web".
type fakeGroup struct {
	leases *lord.StateMachine

	mu               sync.Mutex
	index            uint64
	lordCtx          context.Context
	cancel           context.CancelFunc
	epoch            uint64
	replyDelay       time.Duration // delay of the reply to a command
	replyAfterCancel bool          // a command returns its result even after the context is canceled
	nextArrives      chan bool     // see delayNext
}

// delayNext makes the next command wait for a value from arrives, which says whether it is applied or lost.
func (g *fakeGroup) delayNext(arrives chan bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.nextArrives = arrives
}

func (g *fakeGroup) apply(cmd []byte) op.Result {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.index++
	return g.leases.Apply(g.index, 0, cmd)
}

func (g *fakeGroup) setLord(on bool) {
	_, epoch, _ := g.lordship("web")
	g.apply(lord.Release("web", epoch, 1, lord.Planned))
	if on {
		epoch = uint64(g.apply(lord.Grant("web", "n1", 1, g.leases.State("web").VacancyIndex, lord.Defaults())).Num)
		g.apply(lord.Renew("n1", 1, lord.Renewal{Legion: "web", Epoch: epoch, Seq: 1}))
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	if g.cancel != nil {
		g.cancel()
	}

	g.lordCtx, g.cancel, g.epoch = nil, nil, epoch
	if on {
		g.lordCtx, g.cancel = context.WithCancel(context.Background())
	}
}

func (g *fakeGroup) lordship(string) (context.Context, uint64, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.lordCtx, g.epoch, g.lordCtx != nil
}

func (g *fakeGroup) Applied() <-chan struct{} { return nil }

func (g *fakeGroup) Do(ctx context.Context, cmd []byte) (op.Result, error) {
	g.mu.Lock()
	arrives := g.nextArrives
	g.nextArrives = nil
	g.mu.Unlock()
	if arrives != nil && !<-arrives {
		return op.Result{}, context.DeadlineExceeded
	}

	result := g.apply(cmd)
	g.mu.Lock()
	delay, late := g.replyDelay, g.replyAfterCancel
	g.mu.Unlock()
	select {
	case <-time.After(delay):
	case <-ctx.Done():
		if !late {
			return op.Result{}, ctx.Err()
		}
	}
	return result, nil
}

func inLegion(j *Job) { j.Legion = "web" }

// A lord that loses its lease while its hooks are still running starts no job. The run is left to the next lord, which
// may be the same node.
func TestClaimedButUnstartedRunIsUnclaimed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		defer b.group.setLord(false)
		b.group.setLord(true)
		b.refuseStart = true
		r, stop := b.start(b.job("* * * * * agreed", inLegion))
		defer stop()

		sleepUntil("00:01:10")
		b.group.setLord(false)
		synctest.Wait()
		b.want()
		b.wantRecords(r, "missed 00:00:00")

		b.mu.Lock()
		b.refuseStart = false
		b.mu.Unlock()
		b.group.setLord(true)
		sleepUntil("00:01:30")
		b.want("agreed 00:01:00 00:01:11")
	})
}

func TestLegionJobRunsOnceAndOnlyOnLord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		defer b.group.setLord(false)
		b.runDuration = 40 * time.Second
		r, stop := b.start(b.job("* * * * * agreed", inLegion))
		defer stop()

		sleepUntil("00:01:30")
		time.Sleep(time.Millisecond)
		b.want() // there is no lord
		if err := runFirst(r); err == nil {
			t.Errorf("runNow without a lord: %v", err)
		}

		b.group.setLord(true)
		sleepUntil("00:02:10")
		b.want("agreed 00:01:00 00:01:31", "agreed 00:02:00 00:02:00") // still within the start window
		b.group.setLord(false)
		synctest.Wait()

		b.wantRecords(r, "interrupted 00:01:00", "interrupted 00:02:00")
		b.group.setLord(true)
		sleepUntil("00:02:50")
		b.want() // this minute's run has already started

		// The lease is lost while a claim is pending, or just as it returns. The claim is withdrawn and the next lord
		// starts the run.
		for i, late := range []bool{false, true} {
			b.group.mu.Lock()
			b.group.replyDelay, b.group.replyAfterCancel = 200*time.Millisecond, late
			b.group.mu.Unlock()
			minute := fmt.Sprintf("00:%02d:", 3+i)
			sleepUntil(minute + "00")
			time.Sleep(100 * time.Millisecond)
			b.group.setLord(false)
			time.Sleep(5 * time.Second)

			b.want()
			b.group.setLord(true)
			sleepUntil(minute + "50")
			b.want("agreed " + minute + "00 " + minute + "06")
		}
		b.wantRecords(r, "interrupted 00:01:00", "interrupted 00:02:00", "succeeded 00:03:00", "succeeded 00:04:00")
	})
}

// The lord records the times for which there was no lord, and catches up on the latest one if the job says so.
func TestLordRecordsMissedTimes(t *testing.T) {
	for name, tt := range map[string]struct {
		change  func(*Job)
		want    []string
		problem bool
	}{
		"skip":     {func(*Job) {}, []string{"succeeded 00:00:00", "missed 01:00:00-03:00:00"}, true},
		"run-once": {runOnce, []string{"succeeded 00:00:00", "missed 01:00:00-02:00:00", "succeeded 03:00:00"}, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newFixture(t)
				job := b.job("@hourly x", inLegion, tt.change)
				b.group.setLord(true)
				defer b.group.setLord(false)

				_, stop := b.start(job)
				sleepUntil("00:00:05")
				stop()
				sleepUntil("03:30:00")
				r, stop := b.start(job)
				defer stop()

				time.Sleep(5 * time.Second)
				b.wantRecords(r, tt.want...)
				if got := len(r.Problems()) > 0; got != tt.problem || len(b.events) != 1 {
					t.Errorf("problems %+v, events %+v", r.Problems(), b.events)
				}
			})
		})
	}
}

// Neither a new schedule nor a unique job that outlasts its interval is a failure.
func TestExpectedGapsAreNoFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		named := func(j *Job) { j.Named, j.Legion, j.Unique = true, "web", true }
		b.group.setLord(true)
		defer b.group.setLord(false)

		_, stop := b.start(b.job("@daily x", named))
		sleepUntil("00:10:30")
		stop()
		b.runDuration = 170 * time.Second
		r, stop := b.start(b.job("* * * * * x", named))
		defer stop()

		sleepUntil("00:13:30")
		b.wantRecords(r, "succeeded 00:00:00", "succeeded 00:10:00", "skipped 00:11:00-00:12:00", "running 00:13:00")
		if len(b.events) > 0 {
			t.Errorf("events: %+v", b.events)
		}
	})
}

// A run that continues across a reload gets its real outcome, however long it takes.
func TestInheritedRunGetsItsOutcome(t *testing.T) {
	for _, legion := range []string{"", "web"} {
		synctest.Test(t, func(t *testing.T) {
			b := newFixture(t)
			job := b.job("@daily x", func(j *Job) { j.Legion = legion })
			b.group.setLord(true)
			defer b.group.setLord(false)

			d := b.deps()
			d.Run = func(context.Context, RunRequest) RunResult { return RunResult{Err: ErrHandedOver} }
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()

			_ = New([]Job{job}, d).Run(ctx, func() {})
			b.inherited = 1
			r, stop := b.start(job)
			defer stop()

			time.Sleep(time.Minute)
			b.wantRecords(r, "running 00:00:00")
			b.locked(func() { b.inherited, b.results = 0, []RunResult{{}} })
			time.Sleep(2 * time.Second)
			b.wantRecords(r, "succeeded 00:00:00")
			b.want()
		})
	}
}

// A run without an outcome delays preemption, so it must get one even if a reload has removed its job.
func TestRunOfRemovedJobGetsAnOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		job := b.job("@daily x", inLegion)
		b.group.setLord(true)
		defer b.group.setLord(false)

		_, epoch, _ := b.group.lordship("web")
		d := b.deps()
		d.Run = func(context.Context, RunRequest) RunResult { return RunResult{Err: ErrHandedOver} }
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()

		_ = New([]Job{job}, d).Run(ctx, func() {})
		b.inherited = 1
		_, stop := b.start()
		defer stop()

		time.Sleep(time.Minute)
		if !b.group.leases.JobsRunning(epoch) {
			t.Error("the run has an outcome before it has exited")
		}
		b.locked(func() { b.inherited = 0 })
		time.Sleep(2 * time.Second)
		b.wantRecords(New([]Job{job}, d), "unknown 00:00:00")
	})
}

// Each node has its own history of a job without a legion, so the remedy must name the node.
func TestRemedyOfLocalJobNamesItsNode(t *testing.T) {
	b := newFixture(t)
	r := New([]Job{b.job("@daily x")}, b.deps())
	r.jobs[0].local.Failure = lord.Run{Node: "n1", Outcome: lord.RunFailed}
	if remedy := r.Problems()[0].Remedy; !strings.HasPrefix(remedy, "on n1, ") {
		t.Errorf("remedy %q does not name the node", remedy)
	}
}

// A node that restarts does not run a disabled job while its replica is still empty.
func TestDisabledJobStaysDisabledBeforeReplicaCatchesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		job := b.job("* * * * * x")
		b.group.apply(lord.DisableJob("", job.Key(), true, time.Now()))
		_, stop := b.start(job)
		sleepUntil("00:00:30")
		stop()
		b.group = &fakeGroup{leases: lord.New()}
		r, stop := b.start(job)
		defer stop()

		sleepUntil("00:01:30")
		b.group.apply(lord.DisableJob("", job.Key(), false, time.Now()))
		sleepUntil("00:02:30")
		b.wantRecords(r, "skipped 00:00:00-00:01:00", "succeeded 00:02:00")
	})
}

// After a reload, the lord's replica lacks the latest run for a moment, and the cluster refuses to record it again.
func TestRunThatReplicaLacksCausesNoWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, behind := newFixture(t), newFixture(t)
		for _, f := range []*fixture{b, behind} {
			f.group.setLord(true)
			defer f.group.setLord(false)
		}

		job := b.job("* * * * * report", inLegion)
		_, stop := b.start(job)
		_, stopBehind := behind.start(job)
		sleepUntil("00:01:40")
		stopBehind()
		sleepUntil("00:02:40")
		stop()

		var log strings.Builder
		deps := b.deps()
		deps.Leases, deps.Log = behind.group.leases, slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()

		if err := New([]Job{job}, deps).Run(ctx, func() {}); err != nil {
			t.Fatal(err)
		}
		if text := log.String(); !strings.Contains(text, errRecorded.Error()) || strings.Contains(text, "WARN") {
			t.Errorf("want the refused claim at the debug level only:\n%s", text)
		}
	})
}
