package cron

import (
	"context"
	"errors"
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
)

// fixture runs a node's jobs with a fake executor. In a synctest bubble, time starts at midnight UTC on 1 January 2000.
type fixture struct {
	t           *testing.T
	dir         string
	runDuration time.Duration // of each run
	coordinator *fakeCoordinator

	mu          sync.Mutex
	refuseStart bool     // commands fail with ErrNotStarted
	runs        []string // "job scheduled started", with times as HH:MM:SS
}

func newFixture(t *testing.T) *fixture { return &fixture{t: t, dir: t.TempDir()} }

func (b *fixture) run(ctx context.Context, o RunRequest) RunResult {
	start := time.Now()
	scheduled := "manual"
	for _, v := range o.Env {
		if text, ok := strings.CutPrefix(v, "COHORT_SCHEDULED="); ok {
			at, err := time.Parse(time.RFC3339, text)
			if err != nil {
				b.t.Error(err)
			}
			scheduled = at.Format("15:04:05")
		}
	}
	b.mu.Lock()
	if b.refuseStart {
		b.mu.Unlock()
		return RunResult{Code: -1, Err: ErrNotStarted}
	}
	b.runs = append(b.runs, fmt.Sprintf("%s %s %s", o.Name, scheduled, start.UTC().Format("15:04:05")))
	b.mu.Unlock()
	select {
	case <-time.After(b.runDuration):
	case <-ctx.Done():
		return RunResult{Code: -1, Err: ctx.Err(), Duration: time.Since(start)}
	}
	return RunResult{Duration: b.runDuration, Tail: []string{"done"}}
}

func (b *fixture) job(line string, change ...func(*Job)) Job {
	b.t.Helper()
	s, command, err := ParseLine(line)
	if err != nil {
		b.t.Fatal(err)
	}
	j := Job{Name: command, Command: command, Schedule: s, Zone: time.UTC}
	for _, c := range change {
		c(&j)
	}
	return j
}

// start runs jobs until the returned function is called.
func (b *fixture) start(jobs ...Job) (*Runner, func()) {
	ctx, cancel := context.WithCancel(b.t.Context())
	d := Deps{Node: "n1", Run: b.run, Dir: b.dir, Log: slog.New(slog.DiscardHandler)}
	if b.coordinator != nil {
		d.Coordinator = b.coordinator
	}
	r := New(jobs, d)
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := r.Run(ctx, func() {}); err != nil {
			b.t.Error(err)
		}
	})
	return r, func() {
		cancel()
		wg.Wait()
	}
}

func (b *fixture) want(runs ...string) {
	b.t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	slices.Sort(b.runs)
	slices.Sort(runs)
	if d := cmp.Diff(runs, b.runs); d != "" {
		b.t.Errorf("runs (-want +got):\n%s", d)
	}
	b.runs = nil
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
		if s := r.Status()[0]; s.Running != maxRuns || len(s.Runs) != maxRuns {
			t.Errorf("%d runs in progress, %d in the history; want %d", s.Running, len(s.Runs), maxRuns)
		}
		stop()
		b.runDuration = 0
		r, stop = b.start(b.job("@every 1s short"))
		time.Sleep(time.Minute + time.Millisecond)
		if s := r.Status()[0]; s.Running != 0 || len(s.Runs) != maxRuns || !s.Runs[0].Started.After(s.Runs[1].Started) {
			t.Errorf("%d runs in progress, %d in the history; want the last %d, the latest first", s.Running, len(s.Runs), maxRuns)
		}
		stop()
	})
}

// Job history survives a restart, and a run that was in progress when the node died is reported as failed.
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
		if s := r.Status()[0]; len(s.Runs) != 1 || s.Runs[0].FailureReason() != errInterrupted.Error() {
			t.Errorf("after a stop: %+v", s.Runs)
		}
		stop()
		for text, want := range map[string]int{string(asOfDeath): 1, "": 0, `{"runs":[null]}`: 0, "[": 0} {
			if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			s := New([]Job{job}, Deps{Dir: b.dir, Log: slog.New(slog.DiscardHandler)}).Status()[0]
			if len(s.Runs) != want || want == 1 && s.Runs[0].FailureReason() != "the node exited during the run" {
				t.Errorf("from %q: %+v, want %d runs", text, s.Runs, want)
			}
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
		if _, err := r.RunNow("nothing"); !errors.Is(err, ErrNoJob) {
			t.Errorf("RunNow of an unknown job: %v", err)
		}
		if _, err := r.RunNow("on-demand"); err != nil {
			t.Error(err)
		}
		if _, err := r.RunNow("on-demand"); !errors.Is(err, ErrBusy) {
			t.Errorf("RunNow of a running unique job: %v", err)
		}
		synctest.Wait()
		stop()
		b.want("on-demand manual 00:10:01")
		if _, err := r.RunNow("on-demand"); !errors.Is(err, ErrBusy) {
			t.Errorf("RunNow after Run returned: %v", err)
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
		if _, err := r.RunNow("often"); !errors.Is(err, ErrBusy) {
			t.Errorf("RunNow = %v, want ErrBusy", err)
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
	at := time.Now().Truncate(time.Minute)
	for _, legion := range []string{"", "web"} {
		b.coordinator = &fakeCoordinator{claims: map[time.Time]uint64{}}
		b.coordinator.setLord(true)
		defer b.coordinator.setLord(false)
		r := New([]Job{b.job("* * * * * often", func(j *Job) { j.Legion = legion })}, Deps{Run: b.run, Coordinator: b.coordinator, Log: slog.New(slog.DiscardHandler)})
		r.runCtx = t.Context()
		r.StopScheduling()
		r.startScheduled(r.jobs[0], at) // startIfDue decided on this before StopScheduling
		if j := r.jobs[0]; !j.last.IsZero() || len(j.runs) > 0 || len(b.coordinator.claims) > 0 {
			t.Errorf("legion %q: the new binary would consider %v done", legion, j.last)
		}
	}
}

// The claim of a run that has already started is not withdrawn, or the next lord would repeat the run.
func TestStartedRunIsNotUnclaimed(t *testing.T) {
	b := newFixture(t)
	at := time.Now().Truncate(time.Minute)
	b.coordinator = &fakeCoordinator{claims: map[time.Time]uint64{at.UTC(): 1}}
	b.coordinator.setLord(true)
	defer b.coordinator.setLord(false)
	r := New([]Job{b.job("* * * * * agreed", inLegion)}, Deps{Run: b.run, Coordinator: b.coordinator, Log: slog.New(slog.DiscardHandler)})
	r.runCtx = t.Context()
	r.StopScheduling()
	r.startScheduled(r.jobs[0], at)
	if len(b.coordinator.claims) != 1 {
		t.Error("a run that the previous binary started in this epoch was unclaimed")
	}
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
		for _, run := range r.Status()[0].Runs {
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
	b := &fixture{t: t}
	r := New([]Job{b.job("* * * * * minutely")}, Deps{Log: slog.New(slog.DiscardHandler)})
	j, now := r.jobs[0], time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	due := func(last time.Time) time.Time {
		j.last = last
		from, _ := r.lastScheduled(j, now)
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
	r.lastScheduled(j, time.Unix(0, 0)) // some machines boot with the clock at 1970
	if last, _ := r.lastScheduled(j, now); !last.Equal(now) {
		t.Errorf("after a clock that was behind for a while the last run is %v, want %v", last, now)
	}
}

// fakeCoordinator is a Coordinator in which the test decides whether the node is lord. Each time can be claimed once.
type fakeCoordinator struct {
	mu               sync.Mutex
	lordCtx          context.Context
	cancel           context.CancelFunc
	epoch            uint64
	replyDelay       time.Duration // delay of the reply to a claim
	replyAfterCancel bool          // a claim returns its result even after the context is canceled
	claims           map[time.Time]uint64
	unclaims         int
}

func (l *fakeCoordinator) setLord(on bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.cancel != nil {
		l.cancel()
	}
	l.lordCtx, l.cancel = nil, nil
	if on {
		l.epoch++
		l.lordCtx, l.cancel = context.WithCancel(context.Background())
	}
}

func (l *fakeCoordinator) Lordship(string) (context.Context, uint64, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lordCtx, l.epoch, l.lordCtx != nil
}

func (l *fakeCoordinator) Claim(ctx context.Context, _ string, epoch uint64, _ string, at time.Time) (bool, error) {
	l.mu.Lock()
	if epoch != l.epoch {
		l.mu.Unlock()
		return false, errors.New("not the lord")
	}
	_, again := l.claims[at.UTC()]
	if !again {
		l.claims[at.UTC()] = epoch
	}
	delay, late := l.replyDelay, l.replyAfterCancel
	l.mu.Unlock()
	select {
	case <-time.After(delay):
	case <-ctx.Done():
		if !late {
			return false, ctx.Err()
		}
	}
	return !again, nil
}

func (l *fakeCoordinator) Unclaim(_ string, epoch uint64, _ string, at time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.claims[at.UTC()] == epoch {
		delete(l.claims, at.UTC())
		l.unclaims++
	}
}

func (l *fakeCoordinator) LastClaim(_, _ string, until time.Time) (last time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for at := range l.claims {
		if at.After(last) && !at.After(until) {
			last = at
		}
	}
	return last
}

func inLegion(j *Job) { j.Legion = "web" }

// A lord that loses its lease while its hooks are still running starts no job. The run is left to the next lord, which
// may be the same node.
func TestClaimedButUnstartedRunIsUnclaimed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		b.coordinator = &fakeCoordinator{claims: map[time.Time]uint64{}}
		defer b.coordinator.setLord(false)
		b.coordinator.setLord(true)
		b.refuseStart = true
		r, stop := b.start(b.job("* * * * * agreed", inLegion))
		defer stop()
		sleepUntil("00:01:10")
		b.coordinator.setLord(false)
		synctest.Wait()
		b.want()
		if n := len(b.coordinator.claims); b.coordinator.unclaims == 0 || n != 0 || len(r.Status()[0].Runs) != 0 {
			t.Errorf("%d claims withdrawn, %d kept, status %+v", b.coordinator.unclaims, n, r.Status()[0])
		}
		b.mu.Lock()
		b.refuseStart = false
		b.mu.Unlock()
		b.coordinator.setLord(true)
		sleepUntil("00:01:30")
		b.want("agreed 00:01:00 00:01:11")
	})
}

func TestLegionJobRunsOnceAndOnlyOnLord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		b.coordinator = &fakeCoordinator{claims: map[time.Time]uint64{}}
		defer b.coordinator.setLord(false)
		b.runDuration = 40 * time.Second
		r, stop := b.start(b.job("* * * * * agreed", inLegion))
		defer stop()
		sleepUntil("00:01:30")
		time.Sleep(time.Millisecond)
		b.want() // there is no lord
		if _, err := r.RunNow("agreed"); !errors.Is(err, ErrNotLord) {
			t.Errorf("RunNow without a lord: %v", err)
		}
		b.coordinator.setLord(true)
		sleepUntil("00:02:10")
		b.want("agreed 00:01:00 00:01:31", "agreed 00:02:00 00:02:00") // still within the start window
		b.coordinator.setLord(false)
		synctest.Wait()
		if s := r.Status()[0]; s.Running != 0 || s.Runs[0].Succeeded() {
			t.Errorf("run after the lease was lost: %+v", s.Runs[0])
		}
		b.coordinator.setLord(true)
		sleepUntil("00:02:50")
		b.want() // this minute's run has already started

		// The lease is lost while a claim is pending, or just as it returns. The claim is withdrawn and the next lord
		// starts the run.
		for i, late := range []bool{false, true} {
			b.coordinator.mu.Lock()
			b.coordinator.replyDelay, b.coordinator.replyAfterCancel = 200*time.Millisecond, late
			b.coordinator.mu.Unlock()
			minute := fmt.Sprintf("00:%02d:", 3+i)
			sleepUntil(minute + "00")
			time.Sleep(100 * time.Millisecond)
			b.coordinator.setLord(false)
			time.Sleep(5 * time.Second)
			b.want()
			b.coordinator.setLord(true)
			sleepUntil(minute + "50")
			b.want("agreed " + minute + "00 " + minute + "06")
		}
		b.coordinator.mu.Lock()
		defer b.coordinator.mu.Unlock()
		if b.coordinator.unclaims != 2 {
			t.Errorf("%d claims were withdrawn, want 2", b.coordinator.unclaims)
		}
	})
}
