package cron

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
)

// whileSwapping runs test for jobs without a legion and for those of one. The runner starts without jobs at 03:59:00. The
// function swap replaces them, and sleeps until the given time.
func whileSwapping(t *testing.T, test func(f *fixture, r *Runner, swap func(until string, jobs ...Job))) {
	for _, legion := range []string{"", "web"} {
		t.Run("legion="+legion, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				f.group.setLord(true)
				defer f.group.setLord(false)
				sleepUntil("03:59:00")
				r, stop := f.start()
				defer stop()

				test(f, r, func(until string, jobs ...Job) {
					for i := range jobs {
						jobs[i].Legion = legion
					}
					r.SetJobs(jobs)
					sleepUntil(until)
					if problems := r.Problems(); len(problems) > 0 {
						t.Errorf("problems: %+v", problems)
					}
				})
			})
		})
	}
}

func named(name string) func(*Job) {
	return func(j *Job) {
		j.Name = name
		j.Named = true
	}
}

func TestSwapNeitherRepeatsNorLosesRun(t *testing.T) {
	for name, duration := range map[string]time.Duration{"finished": 0, "running": 10 * time.Minute} {
		t.Run(name, func(t *testing.T) {
			whileSwapping(t, func(f *fixture, _ *Runner, swap func(string, ...Job)) {
				f.runDuration = duration
				a, b, c := f.job("@hourly a"), f.job("@hourly b"), f.job("@hourly c")
				swap("04:00:10", a)
				swap("04:00:15", a, b)
				swap("04:00:20", f.job("@hourly a2"), b)
				swap("04:00:25", f.job("@hourly a2"), b, c)
				swap("04:00:30")
				swap("04:00:35")
				swap("05:00:10", f.job("@hourly a3"), b, c)
				f.want("a 04:00:00 04:00:00", "b 04:00:00 04:00:10", "c 04:00:00 04:00:20",
					"a3 05:00:00 05:00:00", "b 05:00:00 05:00:00", "c 05:00:00 05:00:00")
			})
		})
	}
}

func TestRemovedJobFinishesAndRecordsItsOutcome(t *testing.T) {
	whileSwapping(t, func(f *fixture, r *Runner, swap func(string, ...Job)) {
		f.runDuration = 10 * time.Minute
		job := f.job("@hourly report")
		swap("04:01:00", job)
		swap("04:05:00")
		swap("04:15:00")
		swap("04:16:00")
		swap("04:17:00", job)
		f.wantRecords(r, "succeeded 04:00:00")
	})
}

func TestUniqueJobDoesNotOverlapItsEarlierVersion(t *testing.T) {
	for name, edit := range map[string]func(j *Job, version string){
		"named":        func(j *Job, version string) { named("report")(j); j.Command = version },
		"same program": func(j *Job, version string) { j.Command += " " + version },
		"same command": func(j *Job, version string) { named(version)(j) },
		"name, then command": func(j *Job, version string) {
			j.Name = map[string]string{"v1": "a", "v2": "b", "v3": "b"}[version]
			j.Named = version == "v2"
			j.Command = map[string]string{"v1": "a", "v2": "a", "v3": "b"}[version]
		},
	} {
		t.Run(name, func(t *testing.T) {
			whileSwapping(t, func(f *fixture, r *Runner, swap func(string, ...Job)) {
				f.runDuration = 130 * time.Second
				version := func(v string) Job { return f.job("*/2 * * * * report", unique, func(j *Job) { edit(j, v) }) }
				swap("04:00:10", version("v1"))
				swap("04:00:20", version("v2"))
				swap("04:02:05", version("v3"))
				if s := r.Status()[0]; s.Running != 1 {
					f.t.Errorf("%d runs are in progress, want 1", s.Running)
				}
				sleepUntil("04:02:20")
				f.want(version("v1").Name+" 04:00:00 04:00:00", version("v3").Name+" 04:02:00 04:02:10")
			})
		})
	}
}

// Removing the job sh renames sh-2 to sh.
func TestKeptJobDoesNotWaitForRemovedJobWithItsNewName(t *testing.T) {
	whileSwapping(t, func(f *fixture, _ *Runner, swap func(string, ...Job)) {
		f.runDuration = time.Hour
		called := func(name string) func(*Job) { return func(j *Job) { j.Name = name } }
		swap("04:01:00", f.job("0 4 * * * sh a", called("sh")), f.job("5 4 * * * sh b", unique, called("sh-2")))
		swap("04:06:00", f.job("5 4 * * * sh b", unique, called("sh")))
		f.want("sh 04:00:00 04:00:00", "sh 04:05:00 04:05:00")
	})
}

func TestNewScheduleAppliesFromTheSwap(t *testing.T) {
	whileSwapping(t, func(f *fixture, r *Runner, swap func(string, ...Job)) {
		swap("04:20:00", f.job("0 4 * * * x", named("report"), runOnce))
		swap("04:31:00", f.job("10,30 4 * * * x", named("report"), runOnce))
		f.wantRecords(r, "succeeded 04:00:00", "succeeded 04:30:00")
	})
}

func TestEditKeepsCountsOfTheName(t *testing.T) {
	whileSwapping(t, func(f *fixture, r *Runner, swap func(string, ...Job)) {
		swap("04:20:00", f.job("@hourly report"))
		swap("05:20:00", f.job("@hourly report", func(j *Job) { j.Command += " --all" }))
		if got := r.Status()[0].RunCounts; got != (RunCounts{Succeeded: 2}) {
			f.t.Errorf("counts = %+v, want two successes", got)
		}
	})
}

// The earlier version has decided to run, but its claim is still on the way when the job is edited.
func TestSwapDuringClaimRunsJobOnce(t *testing.T) {
	for name, commits := range map[string]bool{"claim commits": true, "claim fails": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				f.group.setLord(true)
				defer f.group.setLord(false)
				sleepUntil("03:59:00")
				r, stop := f.start(f.job("@hourly old", inLegion))
				defer stop()

				time.Sleep(59500 * time.Millisecond)
				arrives := make(chan bool)
				f.group.delayNext(arrives)
				sleepUntil("04:00:01")
				r.SetJobs([]Job{f.job("@hourly new", inLegion)})
				time.Sleep(2500 * time.Millisecond)
				arrives <- commits
				sleepUntil("04:00:30")

				if commits {
					f.want("old 04:00:00 04:00:03")
				} else {
					f.want("new 04:00:00 04:00:04")
				}
			})
		})
	}
}

func TestRunUnderFormerNameGetsItsOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.group.setLord(true)
		defer f.group.setLord(false)
		job := f.job("@daily report", inLegion, func(j *Job) { j.FormerName = "cd" })
		f.group.apply(lord.AddRun("web", job.Key(), 1, time.Time{}, f.claimOfThisMinute()))

		deps := f.deps()
		deps.InheritedResult = func(_ uint64, env []string) (RunResult, bool) {
			return RunResult{}, slices.Contains(env, "COHORT_JOB=cd")
		}
		r := New([]Job{job}, deps)
		go func() { _ = r.Run(t.Context(), func() {}) }() // it returns no error
		sleepUntil("00:00:30")
		f.wantRecords(r, "succeeded 00:00:00")
		f.want()
	})
}
