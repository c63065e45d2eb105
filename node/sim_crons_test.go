// Simulation harness: cron jobs and their recorded runs.

package node

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/jobs/cron"
)

// jobRecorder replaces job execution and records every run on every machine.
type jobRecorder struct {
	*simCluster
	duration time.Duration

	mu   sync.Mutex
	code int                 // exit code of the runs that start from now on
	runs map[string][]string // "job scheduled-time" -> "machine at start-time"
}

// withJobs configures the cron lines as jobs of the legion blue, on all machines added afterwards.
func (c *simCluster) withJobs(lines ...string) *jobRecorder {
	e := &jobRecorder{simCluster: c, runs: map[string][]string{}}
	c.rules = func(cfg *config.Config) {
		for i, line := range lines {
			s, command, err := cron.ParseLine(line)
			if err != nil {
				c.t.Fatal(err)
			}
			cfg.Crons = append(cfg.Crons, cron.Job{Name: fmt.Sprint("job", i), Named: true, Command: command, Legion: "blue", Schedule: s, Zone: time.UTC})
		}
	}
	c.job = e.run
	return e
}

func (r *jobRecorder) run(b *simMachine, ctx context.Context, o cron.RunRequest) cron.RunResult {
	scheduled := ""
	for _, v := range o.Env {
		if text, ok := strings.CutPrefix(v, "COHORT_SCHEDULED="); ok {
			scheduled = text
		}
	}

	r.mu.Lock()
	code := r.code
	if b.running() != nil { // otherwise the process is simulated as dead
		key := o.Name + " " + scheduled
		r.runs[key] = append(r.runs[key], fmt.Sprintf("%s at %v", b.name, r.now()))
	}

	r.mu.Unlock()
	start := time.Now()
	select {
	case <-time.After(r.duration):
		return cron.RunResult{Code: code, Duration: r.duration, Tail: []string{"output of " + b.name}}
	case <-ctx.Done():
		return cron.RunResult{Signal: syscall.SIGTERM, Duration: time.Since(start)}
	}
}

// moveLord gives the highest valor to a random live machine, which may already be the lord.
func (r *jobRecorder) moveLord(rng *rand.Rand) {
	live := r.live()
	next := live[rng.IntN(len(live))]
	for i, b := range live {
		if b == next {
			b.blue().SetValor(1000)
		} else {
			b.blue().SetValor(int64(10 * (i + 1)))
		}
	}
}

func (r *jobRecorder) killLord() {
	for _, b := range r.live() {
		if b.isLord() {
			b.kill()
			return
		}
	}
}

func (r *jobRecorder) exitWith(code int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.code = code
}

// cronHistory returns the records of job0, oldest first.
func (m *simMachine) cronHistory() (runs []api.CronRun) {
	m.w.t.Helper()
	if err := m.callAPI("GET /v1/crons/job0/runs", &runs); err != nil {
		m.w.t.Fatal(err)
	}
	slices.Reverse(runs)
	return runs
}

// outcomeLog collects the final records of job0, including those that the history later evicts.
type outcomeLog struct {
	*jobRecorder
	apart    time.Duration
	outcomes map[int64]string // by scheduled time
}

// collect reads the history of b. It fails the test if a time has two records, or if an outcome has changed.
func (l *outcomeLog) collect(b *simMachine) {
	runs, _ := callLock[[]api.CronRun](context.Background(), b.lockConn(), "GET /v1/crons/job0/runs", nil) // check reports what is missing

	l.mu.Lock()
	defer l.mu.Unlock()
	seen := map[int64]bool{}
	for _, r := range runs {
		for at := r.Scheduled; !at.After(r.Scheduled) || !at.After(r.MissedUntil); at = at.Add(l.apart) {
			if old, known := l.outcomes[at.Unix()]; seen[at.Unix()] || known && r.Finished && old != r.Outcome {
				l.t.Errorf("at %v: %s has a second outcome for %v: %+v after %q", l.now(), b.name, at, r, old)
			}
			if seen[at.Unix()] = true; r.Finished {
				l.outcomes[at.Unix()] = r.Outcome
			}
		}
	}
}

// check verifies that each time from first to last has an outcome, and that it agrees with what was started.
func (l *outcomeLog) check(first, last time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for at := first; !at.After(last); at = at.Add(l.apart) {
		outcome, runs := l.outcomes[at.Unix()], l.runs["job0 "+at.UTC().Format(time.RFC3339)]
		allowed := map[string][]int{"succeeded": {1}, "interrupted": {1}, "missed": {0}, "unknown": {0, 1}}[outcome]
		if !slices.Contains(allowed, len(runs)) {
			l.t.Errorf("%v has the outcome %q and ran %q", at, outcome, runs)
		}
	}
}
