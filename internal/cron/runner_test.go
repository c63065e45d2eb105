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

// fixture is a node's jobs in a bubble, where it is midnight of 1 January 2000, UTC.
type fixture struct {
	t           *testing.T
	dir         string
	runDuration time.Duration // by each run
	coordinator *fakeCoordinator

	mu          sync.Mutex
	refuseStart bool     // what is to be run does not begin
	runs        []string // "job scheduled began", times as they show on clocks
}

func newFixture(t *testing.T) *fixture { return &fixture{t: t, dir: t.TempDir()} }

func (b *fixture) run(ctx context.Context, o Order) Outcome {
	start := time.Now()
	scheduled := "by hand"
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
		return Outcome{Code: -1, Err: ErrNotBegun}
	}
	b.runs = append(b.runs, fmt.Sprintf("%s %s %s", o.Name, scheduled, start.UTC().Format("15:04:05")))
	b.mu.Unlock()
	select {
	case <-time.After(b.runDuration):
	case <-ctx.Done():
		return Outcome{Code: -1, Err: ctx.Err(), Took: time.Since(start)}
	}
	return Outcome{Took: b.runDuration, Tail: []string{"done"}}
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
		d.Lords = b.coordinator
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
func runOnce(j *Job) { j.RunOnce = true }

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

// A time is good for its minute, and no restart makes it run twice.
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
		b.want() // its minute was over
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
		for i, want := range []Tally{{Good: 1, Missed: 1}, {Good: 2}, {}} {
			if got := r.Status()[i].Tally; got != want {
				t.Errorf("of %s it counted %+v, want %+v", jobs[i].Name, got, want)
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
		if s := r.Status()[0]; s.Going != maxRuns || len(s.Runs) != maxRuns {
			t.Errorf("%d runs go on, %d are known; want %d", s.Going, len(s.Runs), maxRuns)
		}
		stop()
		b.runDuration = 0
		r, stop = b.start(b.job("@every 1s short"))
		time.Sleep(time.Minute + time.Millisecond)
		if s := r.Status()[0]; s.Going != 0 || len(s.Runs) != maxRuns || !s.Runs[0].Began.After(s.Runs[1].Began) {
			t.Errorf("%d runs go on, %d are known; want the last %d, the latest first", s.Going, len(s.Runs), maxRuns)
		}
		stop()
	})
}

// What is known of a job outlives the node, and what went on when it died is told.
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
		if s := r.Status()[0]; len(s.Runs) != 1 || s.Runs[0].Why() != errInterrupted.Error() {
			t.Errorf("after a stop: %+v", s.Runs)
		}
		stop()
		for text, want := range map[string]int{string(asOfDeath): 1, "": 0, `{"Runs":[null]}`: 0, "[": 0} {
			if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			s := New([]Job{job}, Deps{Dir: b.dir, Log: slog.New(slog.DiscardHandler)}).Status()[0]
			if len(s.Runs) != want || want == 1 && s.Runs[0].Why() != "the node ended while it ran" {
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
		r, stop := b.start(b.job("@daily by-hand", unique))
		time.Sleep(time.Second)
		if _, err := r.Begin("nothing"); !errors.Is(err, ErrNoJob) {
			t.Errorf("Begin of no job: %v", err)
		}
		if _, err := r.Begin("by-hand"); err != nil {
			t.Error(err)
		}
		if _, err := r.Begin("by-hand"); !errors.Is(err, ErrBusy) {
			t.Errorf("Begin of a unique job that runs: %v", err)
		}
		synctest.Wait()
		stop()
		b.want("by-hand by hand 00:10:01")
		if _, err := r.Begin("by-hand"); !errors.Is(err, ErrBusy) {
			t.Errorf("Begin after the end: %v", err)
		}
	})
}

// Once another program is about to take over nothing begins, and what was due meanwhile is that one's.
func TestStopSchedulingLeavesDueJobsToNextBinary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		job := b.job("* * * * * often")
		r, stop := b.start(job)
		sleepUntil("00:00:59")
		r.Keep()
		sleepUntil("00:01:03")
		if _, err := r.Begin("often"); !errors.Is(err, ErrBusy) {
			t.Errorf("Begin = %v, want ErrBusy", err)
		}
		stop()
		_, stop = b.start(job)
		time.Sleep(time.Second)
		stop()
		b.want("often 00:00:00 00:00:00", "often 00:01:00 00:01:03")
	})
}

// A job that another program is to begin is not noted as one that has run, however late that one comes.
func TestStopSchedulingDuringStartRecordsNoRun(t *testing.T) {
	b := newFixture(t)
	at := time.Now().Truncate(time.Minute)
	for _, legion := range []string{"", "web"} {
		b.coordinator = &fakeCoordinator{claims: map[time.Time]uint64{}}
		b.coordinator.setLord(true)
		defer b.coordinator.setLord(false)
		r := New([]Job{b.job("* * * * * often", func(j *Job) { j.Legion = legion })}, Deps{Run: b.run, Lords: b.coordinator, Log: slog.New(slog.DiscardHandler)})
		r.runCtx = t.Context()
		r.Keep()
		r.startScheduled(r.jobs[0], at) // which consider has decided on before
		if j := r.jobs[0]; !j.last.IsZero() || len(j.runs) > 0 || len(b.coordinator.claims) > 0 {
			t.Errorf("legion %q: the next program takes %v for done", legion, j.last)
		}
	}
}

// What has begun already is not given back: the next lord would run it again.
func TestStartedRunIsNotUnclaimed(t *testing.T) {
	b := newFixture(t)
	at := time.Now().Truncate(time.Minute)
	b.coordinator = &fakeCoordinator{claims: map[time.Time]uint64{at.UTC(): 1}}
	b.coordinator.setLord(true)
	defer b.coordinator.setLord(false)
	r := New([]Job{b.job("* * * * * agreed", inLegion)}, Deps{Run: b.run, Lords: b.coordinator, Log: slog.New(slog.DiscardHandler)})
	r.runCtx = t.Context()
	r.Keep()
	r.startScheduled(r.jobs[0], at)
	if len(b.coordinator.claims) != 1 {
		t.Error("a run of the same lordship, by an earlier program, was taken back")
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
		t.Error("the next lord waits for another moment")
	}
	if err := h.Check(); err != nil {
		t.Error(err)
	}
	if h.Jitter = time.Hour; h.Check() == nil {
		t.Error("a jitter as long as the time between two runs is taken")
	}
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		r, stop := b.start(b.job("@hourly late", func(j *Job) { j.Jitter = 10 * time.Minute }))
		sleepUntil("01:30:00")
		for _, run := range r.Status()[0].Runs {
			if d := run.Began.Sub(run.Scheduled); d <= 0 || d > 10*time.Minute+time.Second {
				t.Errorf("a run for %v began %v later", run.Scheduled, d)
			}
		}
		stop()
		if len(b.runs) != 2 {
			t.Errorf("runs %q, want two", b.runs)
		}
	})
}

// A clock that was years ahead does not keep a job from running, and one that is set back a little does not repeat it.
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
	r.lastScheduled(j, time.Unix(0, 0)) // as some machines start
	if last, _ := r.lastScheduled(j, now); !last.Equal(now) {
		t.Errorf("after a clock that was behind for a while the last run is %v, want %v", last, now)
	}
}

// fakeCoordinator is a cluster in which the test says who is lord. It allows each time once.
type fakeCoordinator struct {
	mu               sync.Mutex
	lordCtx          context.Context
	cancel           context.CancelFunc
	epoch            uint64
	replyDelay       time.Duration // until the nodes answer
	replyAfterCancel bool          // it is heard, too, when the lordship is over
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

func (l *fakeCoordinator) Allow(ctx context.Context, _ string, epoch uint64, _ string, at time.Time) (bool, error) {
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

func (l *fakeCoordinator) TakeBack(_ string, epoch uint64, _ string, at time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.claims[at.UTC()] == epoch {
		delete(l.claims, at.UTC())
		l.unclaims++
	}
}

func (l *fakeCoordinator) Last(_, _ string, until time.Time) (last time.Time) {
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

// A lord that loses its lordship while its hooks still run begins no job: that is for the next one, which may be the same node.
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
			t.Errorf("%d times given back, %d kept, books %+v", b.coordinator.unclaims, n, r.Status()[0])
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
		b.want() // nobody rules
		if _, err := r.Begin("agreed"); !errors.Is(err, ErrNotLord) {
			t.Errorf("Begin without a lord: %v", err)
		}
		b.coordinator.setLord(true)
		sleepUntil("00:02:10")
		b.want("agreed 00:01:00 00:01:31", "agreed 00:02:00 00:02:00") // the minute was not over
		b.coordinator.setLord(false)
		synctest.Wait()
		if s := r.Status()[0]; s.Going != 0 || s.Runs[0].Good() {
			t.Errorf("the lordship ended, and its job: %+v", s.Runs[0])
		}
		b.coordinator.setLord(true)
		sleepUntil("00:02:50")
		b.want() // it was begun for this minute

		// The lordship ends while the nodes are asked, or just when they have answered: they are told that nothing began, and the
		// next lord begins it.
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
			t.Errorf("%d were taken back, want 2", b.coordinator.unclaims)
		}
	})
}
