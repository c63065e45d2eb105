package node

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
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
	runs map[string][]string // "job scheduled-time" -> "machine at start-time"
}

// withJobs configures the cron lines as jobs of the legion blue, on all machines added afterwards.
func (w *simCluster) withJobs(lines ...string) *jobRecorder {
	e := &jobRecorder{simCluster: w, runs: map[string][]string{}}
	w.rules = func(c *config.Config) {
		for i, line := range lines {
			s, command, err := cron.ParseLine(line)
			if err != nil {
				w.t.Fatal(err)
			}
			c.Crons = append(c.Crons, cron.Job{Name: fmt.Sprint("job", i), Named: true, Command: command, Legion: "blue", Schedule: s, Zone: time.UTC})
		}
	}
	w.job = e.run
	return e
}

func (e *jobRecorder) run(b *simMachine, ctx context.Context, o cron.RunRequest) cron.RunResult {
	scheduled := ""
	for _, v := range o.Env {
		if text, ok := strings.CutPrefix(v, "COHORT_SCHEDULED="); ok {
			scheduled = text
		}
	}
	if b.running() != nil { // otherwise the process is simulated as dead
		e.mu.Lock()
		key := o.Name + " " + scheduled
		e.runs[key] = append(e.runs[key], fmt.Sprintf("%s at %v", b.name, e.now()))
		e.mu.Unlock()
	}
	start := time.Now()
	select {
	case <-time.After(e.duration):
		return cron.RunResult{Duration: e.duration, Tail: []string{"output of " + b.name}}
	case <-ctx.Done():
		return cron.RunResult{Signal: syscall.SIGTERM, Duration: time.Since(start)}
	}
}

// moveLord gives the highest valor to a random live machine, which may already be the lord.
func (e *jobRecorder) moveLord(rng *rand.Rand) {
	live := e.live()
	next := live[rng.IntN(len(live))]
	for i, b := range live {
		if b == next {
			b.blue().SetValor(1000)
		} else {
			b.blue().SetValor(int64(10 * (i + 1)))
		}
	}
}

func (e *jobRecorder) killLord() {
	for _, b := range e.live() {
		if b.isLord() {
			b.kill()
			return
		}
	}
}

// Every node returns the runs of a legion's job, whichever node was lord at the time.
func TestCronHistoryIncludesRunsOnOtherNodes(t *testing.T) {
	runSim(t, func(w *simCluster) {
		e := w.withJobs("@every 5s x")
		all := w.startReady(3)
		time.Sleep(6 * time.Second)
		all[0].blue().SetValor(100)
		w.wantLord(5*time.Second, all[0])
		time.Sleep(6 * time.Second)
		for _, b := range all {
			var runs []api.CronRun
			err := b.callAPI("GET /v1/crons/job0/runs", &runs)
			if err != nil || len(runs) < 2 || runs[0].Node != "n1" || runs[len(runs)-1].Node != "n3" || !runs[0].Success || !slices.Equal(runs[0].Output, []string{"output of n1"}) {
				w.t.Errorf("%s: CronRuns = %+v, %v; want the runs of n1 before those of n3", b.name, runs, err)
			}
		}
		var failed *api.Error
		if err := all[1].callAPI("POST /v1/crons/job0/run", new(api.CronRun)); !errors.As(err, &failed) || failed.Kind != api.Conflict || !strings.Contains(failed.Message, "current lord is n1") {
			w.t.Errorf("CronRun on a non-lord = %v, want Conflict", err)
		}
		if err := all[0].callAPI("POST /v1/crons/job0/run", new(api.CronRun)); err != nil {
			w.t.Errorf("CronRun on the lord: %v", err)
		}
		if err := all[0].callAPI("GET /v1/crons/nosuch/runs", new([]api.CronRun)); !errors.As(err, &failed) || failed.Kind != api.NotFound {
			w.t.Errorf("CronRuns of an unknown job = %v, want NotFound", err)
		}
		if s := all[0].running().Status().Crons; len(s) != 1 || s[0].Legion != "blue" || s[0].LastRun == nil || s[0].NextRun.IsZero() {
			w.t.Errorf("status: %+v", s)
		}
		e.mu.Lock()
		defer e.mu.Unlock()
		for key, runs := range e.runs {
			if len(runs) != 1 {
				w.t.Errorf("%s ran %q", key, runs)
			}
		}
	})
}
