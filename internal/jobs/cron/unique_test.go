package cron

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestUniqueJobWaitsForInheritedRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		b.inherited = 1
		r, stop := b.start(b.job("-1 -1 -1 -1 -1 backup", unique))
		defer stop()

		time.Sleep(150*time.Second + time.Millisecond)
		if runFirst(r) == nil {
			t.Error("runNow succeeded")
		}
		if b.want(); r.Status()[0].Running != 1 {
			t.Errorf("%d runs are running, want only the inherited one", r.Status()[0].Running)
		}

		b.locked(func() { b.inherited = 0 })
		time.Sleep(2 * time.Second)
		b.want("backup 00:02:00 00:02:31")
	})
}

func TestRunNowRefusesUniqueJobWhileItIsClaimed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		b.group.setLord(true)
		defer b.group.setLord(false)
		b.group.replyDelay = 10 * time.Second
		r, stop := b.start(b.job("-1 -1 -1 -1 -1 backup", unique, inLegion))
		defer stop()
		time.Sleep(15 * time.Second) // the schedule is set first
		if runFirst(r) == nil {
			t.Error("runNow succeeded")
		}
	})
}

func TestTimeSkippedForBackgroundWorkIsFailure(t *testing.T) {
	for name, tt := range map[string]struct {
		schedule     string
		catchUp      bool
		command, run time.Duration
		wantFailure  bool
	}{
		"the next time is due":        {"* * * * *", false, time.Second, 150 * time.Second, true},
		"the start window passes":     {"*/5 * * * *", false, time.Second, 7 * time.Minute, true},
		"the time is only delayed":    {"* * * * *", false, time.Second, 90 * time.Second, false},
		"the time is made up for":     {"*/5 * * * *", true, time.Second, 7 * time.Minute, false},
		"the command caused the skip": {"* * * * *", false, 130 * time.Second, 150 * time.Second, false},
	} {
		for scope, place := range map[string]func(*Job){"local": func(*Job) {}, "legion": inLegion} {
			t.Run(name+"/"+scope, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					b := newFixture(t)
					b.runDuration = tt.run
					b.group.setLord(true)
					defer b.group.setLord(false)
					job := b.job(tt.schedule+" work", unique, place)
					job.CatchUp = tt.catchUp
					r, stop := b.start(job)
					defer stop()

					time.Sleep(tt.command)
					b.locked(func() { b.background = 1 })
					time.Sleep(tt.run - tt.command - time.Second)
					if got := r.Problems(); (len(got) > 0) != tt.wantFailure {
						t.Errorf("problems = %v, want a failure: %v", got, tt.wantFailure)
					}

					b.locked(func() { b.background = 0 })
					time.Sleep(20 * time.Minute)
					if got := r.Problems(); len(got) > 0 {
						t.Errorf("problems after the work has finished = %v", got)
					}
				})
			})
		}
	}
}

func TestRunLimitReachedByBackgroundWorkNamesProcesses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		b.runDuration = time.Hour
		b.background = maxRuns
		r, stop := b.start(b.job("* * * * * work"))
		defer stop()

		time.Sleep((maxRuns + 2) * time.Minute)
		got := r.Problems()
		if len(got) != 1 || !strings.Contains(got[0].Cause, "sleep (pid 12), and more") || !strings.Contains(got[0].Remedy, "setsid") {
			t.Errorf("problems = %v, want one that names the processes", got)
		}
	})
}
