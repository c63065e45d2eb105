package cron

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
)

// inBothScopes runs test for jobs without a legion and for those of one. Its function load runs the given jobs from
// now until the given time.
func inBothScopes(t *testing.T, test func(f *fixture, load func(until string, jobs ...Job))) {
	for _, legion := range []string{"", "web"} {
		t.Run("legion="+legion, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				f.group.setLord(true)
				defer f.group.setLord(false)
				sleepUntil("03:59:00")

				test(f, func(until string, jobs ...Job) {
					for i := range jobs {
						jobs[i].Legion = legion
					}
					r, stop := f.start(jobs...)
					sleepUntil(until)
					if problems := r.Problems(); len(problems) > 0 {
						t.Errorf("problems: %+v", problems)
					}
					stop()
				})
			})
		})
	}
}

func TestJobEditedWithinItsMinuteRunsOnce(t *testing.T) {
	for name, tt := range map[string]struct {
		line   string
		change func(*Job)
	}{
		"command":  {"0 4,5 * * * new", unique},
		"schedule": {"0 4-5 * * * new", runOnce},
		"interval": {"@every 1h new", runOnce},
		"zone":     {"0 4,5 * * * new", func(j *Job) { j.Zone = time.FixedZone("GMT", 0) }},
		"name":     {"0 4,5 * * * new", func(j *Job) { j.Named = true }},
	} {
		t.Run(name, func(t *testing.T) {
			inBothScopes(t, func(f *fixture, load func(string, ...Job)) {
				load("04:00:10", f.job("0 4,5 * * * old"))
				load("04:00:20", f.job("0 4,5 * * * between"))
				load("04:00:30", f.job(tt.line, tt.change))
				load("05:00:10", f.job(tt.line, tt.change))
				f.want("old 04:00:00 04:00:00", "new 05:00:00 05:00:00")
			})
		})
	}
}

// This is also what a failover to a node without the edit looks like.
func TestRevertedEditRunsOnce(t *testing.T) {
	inBothScopes(t, func(f *fixture, load func(string, ...Job)) {
		load("04:30:00", f.job("@hourly old"))
		load("06:00:10", f.job("@hourly new"))
		load("07:00:10", f.job("@hourly old"))
		f.want("old 04:00:00 04:00:00", "new 05:00:00 05:00:00", "new 06:00:00 06:00:00", "old 07:00:00 07:00:00")
	})
}

func TestEditedJobRunsIfEarlierVersionDidNot(t *testing.T) {
	inBothScopes(t, func(f *fixture, load func(string, ...Job)) {
		load("04:00:50", f.job("* * * * * old"))
		sleepUntil("04:01:10")
		load("04:01:20", f.job("* * * * * new"))
		f.want("old 03:59:00 03:59:00", "old 04:00:00 04:00:00", "new 04:01:00 04:01:10")
	})
}

func TestJobAddedWithinItsMinuteRuns(t *testing.T) {
	inBothScopes(t, func(f *fixture, load func(string, ...Job)) {
		a, b, c := f.job("@hourly a"), f.job("@hourly b"), f.job("@hourly c")
		editedA, editedB := f.job("@hourly a2"), f.job("@hourly b2")
		load("04:00:10", a)
		load("04:00:20", a, b)
		load("04:00:30", editedA, b)
		load("04:00:40", editedA, b, c)
		load("04:00:50", editedA, editedB, c)
		f.want("a 04:00:00 04:00:00", "b 04:00:00 04:00:10", "c 04:00:00 04:00:30")
	})
}

func withJitter(j *Job) { j.Jitter = 30 * time.Minute }

func TestJobEditedWithinItsJitterRunsOnce(t *testing.T) {
	inBothScopes(t, func(f *fixture, load func(string, ...Job)) {
		load("04:00:10", f.job("0 4 * * * old"))
		load("04:00:20", f.job("0 4 * * * new", withJitter))
		load("04:40:00", f.job("0 4 * * * new", withJitter))
		f.want("old 04:00:00 04:00:00")
	})
}

func TestDelayedJobRunsAlthoughAnotherWasRemoved(t *testing.T) {
	inBothScopes(t, func(f *fixture, load func(string, ...Job)) {
		delayed := f.job("0 4 * * * delayed", withJitter)
		load("04:00:01", f.job("0 4 * * * removed"), delayed)
		f.want("removed 04:00:00 04:00:00")
		load("04:40:00", delayed)
		if len(f.runs) != 1 {
			f.t.Errorf("runs %q, want one", f.runs)
		}
	})
}

func TestEditedJobRunsOnlyIfFormerLordWithdrawsItsClaim(t *testing.T) {
	for _, withdrawn := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t)
			f.group.setLord(true)
			defer f.group.setLord(false)
			key := f.job("@daily old", inLegion).Key()
			claim := f.claimOfThisMinute()
			f.group.apply(lord.AddRun("web", key, 1, time.Time{}, claim))

			f.group.setLord(true) // the next epoch
			r, stop := f.start(f.job("@daily new", inLegion))
			defer stop()
			time.Sleep(2500 * time.Millisecond)

			want := "skipped 00:00:00"
			if withdrawn {
				want = "succeeded 00:00:00"
				claim.Outcome = lord.RunMissed
				f.group.apply(lord.FinishRun("web", key, claim))
			}
			time.Sleep(reportWait)
			f.wantRecords(r, want)
		})
	}
}
