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

// bench is a node's jobs in a bubble, where it is midnight of 1 January 2000, UTC.
type bench struct {
	t    *testing.T
	dir  string
	took time.Duration // by each run
	lord *lords

	mu   sync.Mutex
	busy bool     // what is to be run does not begin
	runs []string // "job scheduled began", times as they show on clocks
}

func newBench(t *testing.T) *bench { return &bench{t: t, dir: t.TempDir()} }

func (b *bench) run(ctx context.Context, o Order) Outcome {
	began := time.Now()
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
	if b.busy {
		b.mu.Unlock()
		return Outcome{Code: -1, Err: ErrNotBegun}
	}
	b.runs = append(b.runs, fmt.Sprintf("%s %s %s", o.Name, scheduled, began.UTC().Format("15:04:05")))
	b.mu.Unlock()
	select {
	case <-time.After(b.took):
	case <-ctx.Done():
		return Outcome{Code: -1, Err: ctx.Err(), Took: time.Since(began)}
	}
	return Outcome{Took: b.took, Tail: []string{"done"}}
}

func (b *bench) job(line string, change ...func(*Job)) Job {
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

// begin runs jobs until the returned function is called.
func (b *bench) begin(jobs ...Job) (*Runner, func()) {
	ctx, cancel := context.WithCancel(b.t.Context())
	d := Deps{Node: "n1", Run: b.run, Dir: b.dir, Log: slog.New(slog.DiscardHandler)}
	if b.lord != nil {
		d.Lords = b.lord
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

func (b *bench) want(runs ...string) {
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
		b := newBench(t)
		time.Sleep(90 * time.Second)
		_, stop := b.begin(b.job("*/2 * * * * two"), b.job("@every 45s steps"), b.job("0 12 * * * noon"))
		sleepUntil("00:04:29")
		stop()
		b.want("two 00:02:00 00:02:00", "two 00:04:00 00:04:00",
			"steps 00:01:30 00:01:30", "steps 00:02:15 00:02:15", "steps 00:03:00 00:03:00", "steps 00:03:45 00:03:45")
	})
}

// A time is good for its minute, and no restart makes it run twice.
func TestRestartWithinTheMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		job := b.job("5 * * * * five")
		sleepUntil("00:05:20")
		_, stop := b.begin(job)
		time.Sleep(10 * time.Second)
		stop()
		_, stop = b.begin(job)
		sleepUntil("01:05:30")
		stop()
		b.want("five 00:05:00 00:05:20", "five 01:05:00 01:05:00")

		sleepUntil("02:06:00")
		_, stop = b.begin(job)
		time.Sleep(time.Minute)
		stop()
		b.want() // its minute was over
	})
}

func TestMissed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		jobs := []Job{b.job("0 * * * * skip"), b.job("0 * * * * make-up", runOnce), b.job("30 23 * * * never-ran", runOnce)}
		_, stop := b.begin(jobs...)
		sleepUntil("01:30:00")
		stop()
		b.want("skip 00:00:00 00:00:00", "skip 01:00:00 01:00:00", "make-up 00:00:00 00:00:00", "make-up 01:00:00 01:00:00")
		sleepUntil("04:20:00")
		r, stop := b.begin(jobs...)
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

func TestUnique(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		b.took = 150 * time.Second
		_, stop := b.begin(b.job("* * * * * one", unique), b.job("* * * * * many"))
		sleepUntil("00:05:10")
		stop()
		b.want("one 00:00:00 00:00:00", "one 00:02:00 00:02:30", "one 00:05:00 00:05:00",
			"many 00:00:00 00:00:00", "many 00:01:00 00:01:00", "many 00:02:00 00:02:00", "many 00:03:00 00:03:00", "many 00:04:00 00:04:00", "many 00:05:00 00:05:00")
	})
}

func TestRunsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		b.took = 24 * time.Hour
		r, stop := b.begin(b.job("* * * * * hangs"))
		sleepUntil("01:00:30")
		if s := r.Status()[0]; s.Going != mostRuns || len(s.Runs) != mostRuns {
			t.Errorf("%d runs go on, %d are known; want %d", s.Going, len(s.Runs), mostRuns)
		}
		stop()
		b.took = 0
		r, stop = b.begin(b.job("@every 1s short"))
		time.Sleep(time.Minute + time.Millisecond)
		if s := r.Status()[0]; s.Going != 0 || len(s.Runs) != mostRuns || !s.Runs[0].Began.After(s.Runs[1].Began) {
			t.Errorf("%d runs go on, %d are known; want the last %d, the latest first", s.Going, len(s.Runs), mostRuns)
		}
		stop()
	})
}

// What is known of a job outlives the node, and what went on when it died is told.
func TestHistoryIsKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		b.took = 10 * time.Second
		job := b.job("@hourly kept")
		_, stop := b.begin(job)
		time.Sleep(5 * time.Second)
		file := filepath.Join(b.dir, job.Key()+".json")
		asOfDeath, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		stop()
		r, stop := b.begin(job)
		if s := r.Status()[0]; len(s.Runs) != 1 || s.Runs[0].Why() != errCutShort.Error() {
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

func TestByHand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		b.took = time.Minute
		sleepUntil("00:10:00")
		r, stop := b.begin(b.job("@daily by-hand", unique))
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
func TestKeep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		job := b.job("* * * * * often")
		r, stop := b.begin(job)
		sleepUntil("00:00:59")
		r.Keep()
		sleepUntil("00:01:03")
		if _, err := r.Begin("often"); !errors.Is(err, ErrBusy) {
			t.Errorf("Begin = %v, want ErrBusy", err)
		}
		stop()
		_, stop = b.begin(job)
		time.Sleep(time.Second)
		stop()
		b.want("often 00:00:00 00:00:00", "often 00:01:00 00:01:03")
	})
}

// A job that another program is to begin is not noted as one that has run, however late that one comes.
func TestKeptJustBeforeItBegins(t *testing.T) {
	b := newBench(t)
	at := time.Now().Truncate(time.Minute)
	for _, legion := range []string{"", "web"} {
		b.lord = &lords{allowed: map[time.Time]uint64{}}
		b.lord.rule(true)
		defer b.lord.rule(false)
		r := New([]Job{b.job("* * * * * often", func(j *Job) { j.Legion = legion })}, Deps{Run: b.run, Lords: b.lord, Log: slog.New(slog.DiscardHandler)})
		r.life = t.Context()
		r.Keep()
		r.begin(r.jobs[0], at) // which consider has decided on before
		if j := r.jobs[0]; !j.last.IsZero() || len(j.runs) > 0 || len(b.lord.allowed) > 0 {
			t.Errorf("legion %q: the next program takes %v for done", legion, j.last)
		}
	}
}

// What has begun already is not given back: the next lord would run it again.
func TestBegunIsNotTakenBack(t *testing.T) {
	b := newBench(t)
	at := time.Now().Truncate(time.Minute)
	b.lord = &lords{allowed: map[time.Time]uint64{at.UTC(): 1}}
	b.lord.rule(true)
	defer b.lord.rule(false)
	r := New([]Job{b.job("* * * * * agreed", ofLegion)}, Deps{Run: b.run, Lords: b.lord, Log: slog.New(slog.DiscardHandler)})
	r.life = t.Context()
	r.Keep()
	r.begin(r.jobs[0], at)
	if len(b.lord.allowed) != 1 {
		t.Error("a run of the same lordship, by an earlier program, was taken back")
	}
}

func TestJitter(t *testing.T) {
	var h Job
	h.Schedule, h.Jitter, h.Zone = parseLine(t, "@hourly"), 10*time.Minute, time.UTC
	at := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	delays := map[time.Duration]bool{}
	for i := range 100 {
		d := h.delay(at.Add(time.Duration(i)*time.Hour), "n1")
		if d < 0 || d >= h.Jitter || d != h.delay(at.Add(time.Duration(i)*time.Hour), "n1") {
			t.Errorf("delay %v, want always the same below %v", d, h.Jitter)
		}
		delays[d] = true
	}
	if len(delays) < 90 || h.delay(at, "n1") == h.delay(at, "n2") {
		t.Errorf("%d delays for 100 times; n1 %v, n2 %v", len(delays), h.delay(at, "n1"), h.delay(at, "n2"))
	}
	if h.Legion = "web"; h.delay(at, "n1") != h.delay(at, "n2") {
		t.Error("the next lord waits for another moment")
	}
	if err := h.Check(); err != nil {
		t.Error(err)
	}
	if h.Jitter = time.Hour; h.Check() == nil {
		t.Error("a jitter as long as the time between two runs is taken")
	}
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		r, stop := b.begin(b.job("@hourly late", func(j *Job) { j.Jitter = 10 * time.Minute }))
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
func TestClockThatIsSet(t *testing.T) {
	b := &bench{t: t}
	r := New([]Job{b.job("* * * * * minutely")}, Deps{Log: slog.New(slog.DiscardHandler)})
	j, now := r.jobs[0], time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	due := func(last time.Time) time.Time {
		j.last = last
		from, _ := r.lastOf(j, now)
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
	r.lastOf(j, time.Unix(0, 0)) // as some machines start
	if last, _ := r.lastOf(j, now); !last.Equal(now) {
		t.Errorf("after a clock that was behind for a while the last run is %v, want %v", last, now)
	}
}

// lords is a cluster in which the test says who is lord. It allows each time once.
type lords struct {
	mu      sync.Mutex
	reign   context.Context
	end     context.CancelFunc
	epoch   uint64
	answer  time.Duration // until the nodes answer
	late    bool          // it is heard, too, when the lordship is over
	allowed map[time.Time]uint64
	back    int
}

func (l *lords) rule(on bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.end != nil {
		l.end()
	}
	l.reign, l.end = nil, nil
	if on {
		l.epoch++
		l.reign, l.end = context.WithCancel(context.Background())
	}
}

func (l *lords) Lordship(string) (context.Context, uint64, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.reign, l.epoch, l.reign != nil
}

func (l *lords) Allow(ctx context.Context, _ string, epoch uint64, _ string, at time.Time) (bool, error) {
	l.mu.Lock()
	if epoch != l.epoch {
		l.mu.Unlock()
		return false, errors.New("not the lord")
	}
	_, again := l.allowed[at.UTC()]
	if !again {
		l.allowed[at.UTC()] = epoch
	}
	answer, late := l.answer, l.late
	l.mu.Unlock()
	select {
	case <-time.After(answer):
	case <-ctx.Done():
		if !late {
			return false, ctx.Err()
		}
	}
	return !again, nil
}

func (l *lords) TakeBack(_ string, epoch uint64, _ string, at time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.allowed[at.UTC()] == epoch {
		delete(l.allowed, at.UTC())
		l.back++
	}
}

func (l *lords) Last(_, _ string, until time.Time) (last time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for at := range l.allowed {
		if at.After(last) && !at.After(until) {
			last = at
		}
	}
	return last
}

func ofLegion(j *Job) { j.Legion = "web" }

// A lord that loses its lordship while its hooks still run begins no job: that is for the next one, which may be the same node.
func TestJobThatWasAllowedAndNotBegun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		b.lord = &lords{allowed: map[time.Time]uint64{}}
		defer b.lord.rule(false)
		b.lord.rule(true)
		b.busy = true
		r, stop := b.begin(b.job("* * * * * agreed", ofLegion))
		defer stop()
		sleepUntil("00:01:10")
		b.lord.rule(false)
		synctest.Wait()
		b.want()
		if n := len(b.lord.allowed); b.lord.back == 0 || n != 0 || len(r.Status()[0].Runs) != 0 {
			t.Errorf("%d times given back, %d kept, books %+v", b.lord.back, n, r.Status()[0])
		}
		b.mu.Lock()
		b.busy = false
		b.mu.Unlock()
		b.lord.rule(true)
		sleepUntil("00:01:30")
		b.want("agreed 00:01:00 00:01:11")
	})
}

func TestJobsOfALegion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		b.lord = &lords{allowed: map[time.Time]uint64{}}
		defer b.lord.rule(false)
		b.took = 40 * time.Second
		r, stop := b.begin(b.job("* * * * * agreed", ofLegion))
		defer stop()
		sleepUntil("00:01:30")
		time.Sleep(time.Millisecond)
		b.want() // nobody rules
		if _, err := r.Begin("agreed"); !errors.Is(err, ErrNotLord) {
			t.Errorf("Begin without a lord: %v", err)
		}
		b.lord.rule(true)
		sleepUntil("00:02:10")
		b.want("agreed 00:01:00 00:01:31", "agreed 00:02:00 00:02:00") // the minute was not over
		b.lord.rule(false)
		synctest.Wait()
		if s := r.Status()[0]; s.Going != 0 || s.Runs[0].Good() {
			t.Errorf("the lordship ended, and its job: %+v", s.Runs[0])
		}
		b.lord.rule(true)
		sleepUntil("00:02:50")
		b.want() // it was begun for this minute

		// The lordship ends while the nodes are asked, or just when they have answered: they are told that nothing began, and the
		// next lord begins it.
		for i, late := range []bool{false, true} {
			b.lord.mu.Lock()
			b.lord.answer, b.lord.late = 200*time.Millisecond, late
			b.lord.mu.Unlock()
			minute := fmt.Sprintf("00:%02d:", 3+i)
			sleepUntil(minute + "00")
			time.Sleep(100 * time.Millisecond)
			b.lord.rule(false)
			time.Sleep(5 * time.Second)
			b.want()
			b.lord.rule(true)
			sleepUntil(minute + "50")
			b.want("agreed " + minute + "00 " + minute + "06")
		}
		b.lord.mu.Lock()
		defer b.lord.mu.Unlock()
		if b.lord.back != 2 {
			t.Errorf("%d were taken back, want 2", b.lord.back)
		}
	})
}
