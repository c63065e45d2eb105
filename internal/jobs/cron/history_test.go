package cron

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
)

// If the disk is full when a job starts, its history is saved as soon as there is space, so a restarted node does not
// repeat the run.
func TestHistoryIsSavedAfterDiskRecovers(t *testing.T) {
	for name, block := range map[string]func(path string) error{
		"cannot be written": func(path string) error { return os.Mkdir(path, 0o700) },
		"cannot be synced":  func(path string) error { return os.Symlink(os.DevNull, path) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newFixture(t)
				b.runDuration = time.Hour
				job := b.job("0 0 * * * once")
				obstacle := filepath.Join(b.dir, job.Key()+".json.new")
				if err := block(obstacle); err != nil {
					t.Fatal(err)
				}

				_, stop := b.start(job)
				defer stop()
				time.Sleep(5 * time.Second)
				if err := os.RemoveAll(obstacle); err != nil { // a failed write removes its temporary file
					t.Error(err)
				}

				time.Sleep(2 * time.Second)
				_, stop = b.start(job) // as if the first runner had crashed
				time.Sleep(2 * time.Second)
				stop()
				b.want("once 00:00:00 00:00:00")
			})
		})
	}
}

// Before a job starts, its history file has been renamed into place and the directory has been opened for fsync.
func TestHistoryIsSyncedBeforeJobStarts(t *testing.T) {
	b := newFixture(t)
	job := b.job("* * * * * often")
	file := job.Key() + ".json"
	r := New([]Job{job}, b.deps())
	events := testenv.WatchDir(t, b.dir)

	r.deps.Run = func(context.Context, RunRequest) RunResult {
		if got := events(); !slices.Equal(got, []string{"open " + file + ".new", "name " + file, "open "}) {
			t.Errorf("before the run: %q", got)
		}
		return RunResult{}
	}

	r.runCtx = t.Context()
	r.startScheduled(r.jobs[0], b.claimOfThisMinute(), time.Time{})
	if r.Status()[0].Succeeded != 1 {
		t.Error("it did not run")
	}
}
