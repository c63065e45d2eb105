package rollout

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/api"
)

// cronCluster is a modelCluster whose legion has the cron job backup.
type cronCluster struct {
	*modelCluster
	first           time.Time // start of the first run
	period, runTime time.Duration

	unhealthyAt time.Time // of the legion; zero if never
	downAt      time.Time // of n2; likewise
	removes     bool      // the files remove the legion

	firstReload time.Time
	stoppedRun  bool // the lord was changed during a run
}

func (c *cronCluster) job() api.CronJob {
	j := api.CronJob{Name: "backup", Legion: "web", NextRun: c.first}
	if age := time.Since(c.first); age >= 0 {
		j.NextRun = c.first.Add(age.Truncate(c.period) + c.period)
		if age%c.period < c.runTime {
			j.Running = 1
		}
	}
	return j
}

func (c *cronCluster) MemberStatus(ctx context.Context, name string) (api.Status, error) {
	if name == "n2" && hasPassed(c.downAt, 0) {
		return api.Status{}, api.Errorf(api.NoQuorum, "node n2 is down")
	}

	s, err := c.modelCluster.MemberStatus(ctx, name)
	s.Crons = []api.CronJob{{Name: "local", Running: 1}}
	if name == c.lord {
		s.Crons = append(s.Crons, c.job())
	}
	if hasPassed(c.unhealthyAt, 0) {
		s.Legions[0].Unhealthy = "boom"
	}
	return s, err
}

func (c *cronCluster) reload(ctx context.Context, name string, checkOnly bool) (api.UpgradeAccepted, error) {
	if _, err := c.MemberStatus(ctx, name); err != nil {
		return api.UpgradeAccepted{}, err
	}
	if !checkOnly && c.firstReload.IsZero() {
		c.firstReload = time.Now()
	}

	u, err := c.modelCluster.reload(ctx, name, checkOnly)
	if c.removes {
		u.RemovedLegions = []string{"web"}
	}
	if !checkOnly && name == c.lord && len(u.Changes.Legions)+len(u.RemovedLegions) > 0 {
		c.stoppedRun = c.job().Running > 0
	}
	return u, err
}

func TestRolloutWaitsForJobsThatItWouldStop(t *testing.T) {
	const (
		s       = time.Second
		day     = 24 * time.Hour
		never   = -1
		waiting = "waiting for cron job backup of legion web; it is stopped if it still runs after "
	)
	in := func(d time.Duration) time.Time { return time.Now().Add(d) }
	startsInOtherTurn := func(c *cronCluster) {
		c.files = modelConfig{wsgi: "v2"}
		c.removes = true
		c.first = in(5 * s)
	}

	for name, tt := range map[string]struct {
		prepare     func(*cronCluster, *rollout)
		firstReload time.Duration // to within a second
		stopsRun    bool
		says, fails string
	}{
		"running job":       {func(*cronCluster, *rollout) {}, time.Minute, false, waiting + "1h0m0s", ""},
		"job of 59 minutes": {func(c *cronCluster, _ *rollout) { c.runTime = 59 * time.Minute }, 59 * time.Minute, false, waiting, ""},
		"endless job":       {func(c *cronCluster, _ *rollout) { c.runTime = day }, time.Hour, true, "still running after 1h", ""},
		"no wait":           {func(_ *cronCluster, r *rollout) { r.jobWait = 0 }, 0, true, "", ""},
		"unchanged legion":  {func(c *cronCluster, _ *rollout) { c.files = modelConfig{wsgi: "v2"} }, 0, false, "", ""},
		"idle job":          {func(c *cronCluster, _ *rollout) { c.first = in(time.Hour) }, 0, false, "", ""},
		"imminent job":      {func(c *cronCluster, _ *rollout) { c.first = in(s / 10) }, time.Minute, false, waiting, ""},
		"unhealthy legion":  {func(c *cronCluster, _ *rollout) { c.unhealthyAt = in(0) }, 0, true, "", ""},
		"legion fails":      {func(c *cronCluster, _ *rollout) { c.unhealthyAt = in(9 * s) }, 9 * s, true, waiting, ""},
		"voter goes down":   {func(c *cronCluster, _ *rollout) { c.downAt = in(9 * s) }, never, false, waiting, "no node was reloaded"},
		"job starts later":  {func(c *cronCluster, _ *rollout) { startsInOtherTurn(c) }, 0, false, waiting, ""},
		"voter goes down later": {func(c *cronCluster, _ *rollout) {
			startsInOtherTurn(c)
			c.downAt = in(40 * s)
			c.runTime = 5 * time.Minute
		}, 0, false, waiting, "stopped at node n3"},
		"removed legion": {func(c *cronCluster, _ *rollout) {
			c.files = modelConfig{}
			c.removes = true
		}, time.Minute, false, waiting, ""},
		"frequent job": {func(c *cronCluster, _ *rollout) {
			c.period = s
			c.runTime = s / 2
		}, 2 * s, false, waiting, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := &cronCluster{modelCluster: newModelCluster(), period: day, runTime: time.Minute}
			c.files = modelConfig{job: "v2"}
			c.first = time.Now()
			start := time.Now()

			said := ""
			r := rollout{client: c, start: c.reload, gate: settleGate{settle: 10 * s}, jobWait: api.DrainJobWait}
			r.report = func(NodeResult, int) {}
			r.progress = func(text string) { said += text + "\n" }
			tt.prepare(c, &r)

			_, err := r.run(t.Context())
			if (err == nil) != (tt.fails == "") || (err != nil && !strings.Contains(err.Error(), tt.fails)) {
				t.Errorf("%s: run = %v, want %q", name, err, tt.fails)
			}
			if !strings.Contains(said, tt.says) || (said == "") != (tt.says == "") {
				t.Errorf("%s: the rollout says %q, want %q", name, said, tt.says)
			}

			got := time.Duration(never)
			if !c.firstReload.IsZero() {
				got = c.firstReload.Sub(start).Truncate(s)
			}
			if got != tt.firstReload || c.stoppedRun != tt.stopsRun {
				t.Errorf("%s: first reload after %v, stopped a run: %t; want %v, %t", name, got, c.stoppedRun, tt.firstReload, tt.stopsRun)
			}
		})
	}
}

func TestInterruptedWaitForJobsChangesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &cronCluster{modelCluster: newModelCluster(), period: time.Hour, runTime: time.Hour}
		c.files = modelConfig{job: "v2"}
		c.first = time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		r := rollout{client: c, start: c.reload, jobWait: api.DrainJobWait, report: func(NodeResult, int) {}}
		_, err := r.run(ctx)
		if err == nil || !strings.Contains(err.Error(), "no node was reloaded") || !c.firstReload.IsZero() || !isEmpty(c.record) {
			t.Errorf("run = %v, with a reload at %v and the record %+v; want an interruption without either", err, c.firstReload, c.record)
		}
	})
}
