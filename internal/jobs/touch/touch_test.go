package touch

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/daemons"
)

// watcherFixture is a Watcher on a temporary directory that records the commands it runs. It uses virtual time and real
// files, without inotify.
type watcherFixture struct {
	*Watcher
	t    *testing.T
	dir  string
	stop func()       // stops the watcher and waits for it
	logs bytes.Buffer // the watcher's log; read it only after stop

	runTime   time.Duration // duration of each command
	stamp     func(string) Stamp
	inherited func(File) int

	mu    sync.Mutex
	fails error
	start time.Time
	ran   []string // "event file start-time" for each command
	jobs  []daemons.Job
}

func newWatcherFixture(t *testing.T) *watcherFixture {
	return &watcherFixture{t: t, dir: t.TempDir(), runTime: time.Millisecond, stamp: stampOf}
}

func (f *watcherFixture) path(name string) string { return filepath.Join(f.dir, name) }

// watch starts a Watcher for the named files in the fixture's directory.
func (f *watcherFixture) watch(cfg Config, known map[string]Stamp, names ...string) {
	for _, name := range names {
		cfg.Files = append(cfg.Files, File{Path: f.path(name), Command: "do " + name})
	}
	f.Watcher = newWatcher(cfg, f.stamp, Executor{Run: f.run, Inherited: f.inherited}, known, slog.New(slog.NewTextHandler(&f.logs, nil)))
	ctx, cancel := context.WithCancel(f.t.Context())
	done := make(chan struct{})
	f.start = time.Now()

	go func() {
		defer close(done)
		defer f.wg.Wait()
		defer f.closeNotifier(&dirNotifier{})
		f.Watcher.watch(ctx, &dirNotifier{}) // always nil
	}()
	synctest.Wait() // for the first scan, so that it does not race with the test's first change

	f.stop = func() {
		cancel()
		<-done
	}
}

func (f *watcherFixture) run(ctx context.Context, j daemons.Job) daemons.JobResult {
	f.mu.Lock()
	event, _ := strings.CutPrefix(j.Env[1], "COHORT_EVENT=")
	f.ran = append(f.ran, fmt.Sprintf("%s %s %v", event, filepath.Base(j.Env[0]), time.Since(f.start).Truncate(50*time.Millisecond)))
	f.jobs = append(f.jobs, j)
	fails := f.fails
	f.mu.Unlock()
	if fails != nil {
		return daemons.JobResult{Code: -1, Err: fails}
	}

	select {
	case <-time.After(f.runTime):
		return daemons.JobResult{Duration: f.runTime}
	case <-ctx.Done():
		return daemons.JobResult{Code: -1, Err: ctx.Err()}
	}
}

// fail makes all later commands fail with err.
func (f *watcherFixture) fail(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.fails = err
}

func (f *watcherFixture) want(when string, want ...string) {
	f.t.Helper()
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	if !slices.Equal(f.ran, want) {
		f.t.Errorf("%s ran %q, want %q", when, f.ran, want)
	}
}

// write creates the file or appends a byte to it.
func (f *watcherFixture) write(name string) {
	f.t.Helper()
	file, err := os.OpenFile(f.path(name), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err == nil {
		_, err = file.WriteString("x")
		file.Close()
	}
	f.must(err)
}

func (f *watcherFixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

// Polling alone detects each kind of change exactly once, within 1.1 s.
func TestPollingDetectsEachChangeOnce(t *testing.T) {
	for name, tt := range map[string]struct {
		before, change func(f *watcherFixture)
		want           string
	}{
		"touched": {
			func(f *watcherFixture) { f.write("a") },
			func(f *watcherFixture) { f.must(os.Chtimes(f.path("a"), time.Time{}, time.Unix(1, 5))) },
			"modify a",
		},
		"written":        {func(f *watcherFixture) { f.write("a") }, func(f *watcherFixture) { f.write("a") }, "modify a"},
		"made":           {func(*watcherFixture) {}, func(f *watcherFixture) { f.write("a") }, "create a"},
		"removed":        {func(f *watcherFixture) { f.write("a") }, func(f *watcherFixture) { f.must(os.Remove(f.path("a"))) }, "remove a"},
		"only its mode":  {func(f *watcherFixture) { f.write("a") }, func(f *watcherFixture) { f.must(os.Chmod(f.path("a"), 0o644)) }, ""},
		"something else": {func(f *watcherFixture) { f.write("a") }, func(f *watcherFixture) { f.write("b") }, ""},
		"replaced by an older file": {
			func(f *watcherFixture) {
				f.write("a")
				f.write("b")
				f.must(os.Chtimes(f.path("b"), time.Time{}, time.Unix(1, 0)))
			},
			func(f *watcherFixture) { f.must(os.Rename(f.path("b"), f.path("a"))) },
			"modify a",
		},
		"removed and made again": {
			func(f *watcherFixture) { f.write("a") },
			func(f *watcherFixture) {
				f.must(os.Remove(f.path("a")))
				f.write("a")
				f.write("a")
			},
			"modify a",
		},
		"symlink retargeted": {
			func(f *watcherFixture) {
				f.write("b")
				f.write("c")
				f.must(os.Symlink("b", f.path("a")))
				f.must(os.Symlink("c", f.path("new")))
			},
			func(f *watcherFixture) { f.must(os.Rename(f.path("new"), f.path("a"))) },
			"modify a",
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newWatcherFixture(t)
				tt.before(f)
				f.watch(Config{On: Created | Modified | Removed}, nil, "a")
				time.Sleep(1500 * time.Millisecond)
				tt.change(f)
				time.Sleep(10 * time.Second)
				var want []string
				if tt.want != "" {
					want = []string{tt.want + " 2.1s"}
				}

				f.want(name, want...)
				f.stop()
			})
		})
	}
}

// After a notification, the commands of all changed files start together, within 200 ms.
func TestNotificationStartsCommandsAfterDebounce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newWatcherFixture(t)
		f.watch(Config{}, nil, "a", "sub/b", "c")
		time.Sleep(200 * time.Millisecond)
		f.write("a")
		f.must(os.Mkdir(f.path("sub"), 0o700))
		f.write("sub/b")
		f.notify()
		f.notify()
		time.Sleep(50 * time.Millisecond)
		f.notify() // does not extend the debounce delay
		synctest.Sleep(200 * time.Millisecond)
		slices.Sort(f.ran) // the commands run concurrently
		f.want("two files", "create a 400ms", "create b 400ms")
		f.stop()
	})
}

// A file that is written in two steps runs its command once, after the second step, whenever the steps occur between
// the notifications that a busy log in the same directory causes.
func TestWriteInBusyDirectoryRunsCommandOnce(t *testing.T) {
	const step = 10 * time.Millisecond
	for name, firstStep := range map[string]func(path string) error{
		"truncated": func(path string) error { return os.Truncate(path, 0) },
		"removed":   os.Remove,
	} {
		for offset := time.Duration(0); offset < 2*debounceDelay; offset += step {
			t.Run(fmt.Sprint(name, "/", offset), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					f := newWatcherFixture(t)
					writeLog := func(d time.Duration) {
						for range d / step {
							f.notify()
							time.Sleep(step)
						}
					}

					f.must(os.WriteFile(f.path("a"), []byte("old"), 0o600))
					f.watch(Config{On: Created | Modified | Removed}, nil, "a")
					writeLog(pollInterval - debounceDelay + offset)
					f.must(firstStep(f.path("a")))
					writeLog(debounceDelay - step)
					f.want("between the steps")

					f.write("a")
					writeLog(2 * pollInterval)
					f.stop()
					if len(f.ran) != 1 || !strings.HasPrefix(f.ran[0], "modify a") {
						t.Errorf("ran %q, want one command for a modification", f.ran)
					}
				})
			})
		}
	}
}

// The debounce delay does not start again with each change, so a file that never stops changing still runs its command.
func TestConstantlyChangingFileRunsCommand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newWatcherFixture(t)
		f.runTime = time.Hour
		f.watch(Config{}, nil, "a")
		for range 30 {
			f.write("a")
			f.notify()
			time.Sleep(30 * time.Millisecond)
		}

		f.want("while it changes", "create a 200ms")
		f.stop()
	})
}

func TestOnlyEnabledEventsRunCommand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newWatcherFixture(t)
		f.write("a")
		f.watch(Config{Timeout: time.Minute}, nil, "a")
		f.must(os.Remove(f.path("a")))
		time.Sleep(3500 * time.Millisecond)

		f.want("after a removal")
		f.write("a")
		time.Sleep(3 * time.Second)
		f.want("made again", "create a 4.1s")

		want := daemons.Job{
			Name: "touch " + f.path("a"), Command: "do a", Timeout: time.Minute,
			Env: []string{"COHORT_TOUCHED=" + f.path("a"), "COHORT_EVENT=create"},
		}
		if got := f.jobs[0]; fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("the job is %+v, want %+v", got, want)
		}
		f.stop()
	})
}

// The command takes 10 s, and the file is touched three times, 2 s apart.
func TestOverlapPolicies(t *testing.T) {
	for name, tt := range map[string]struct {
		overlap Overlap
		want    []string
	}{
		"queue":    {Queue, []string{"modify a 1.1s", "modify a 11.1s"}},
		"skip":     {Skip, []string{"modify a 1.1s"}},
		"parallel": {Parallel, []string{"modify a 1.1s", "modify a 3.1s", "modify a 5.1s"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newWatcherFixture(t)
				f.write("a")
				f.runTime = 10 * time.Second
				f.watch(Config{Overlap: tt.overlap}, nil, "a")
				time.Sleep(500 * time.Millisecond)
				for range 3 {
					f.write("a")
					time.Sleep(2 * time.Second)
				}

				time.Sleep(time.Minute)
				f.want(name, tt.want...)
				f.stop()
			})
		})
	}
}

// The number of parallel runs is bounded, however often the file changes.
func TestParallelRunsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newWatcherFixture(t)
		f.runTime = time.Hour
		f.watch(Config{Overlap: Parallel}, nil, "a")
		for range 2 * maxParallelRuns {
			f.write("a")
			time.Sleep(2 * time.Second)
		}

		synctest.Wait()
		if len(f.ran) != maxParallelRuns {
			t.Errorf("%d copies run, want %d", len(f.ran), maxParallelRuns)
		}
		f.stop() // stops the commands
	})
}

// Across an upgrade, no touch is lost and none is handled twice.
func TestUpgradeNeitherLosesNorRepeatsTouches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newWatcherFixture(t)
		f.watch(Config{}, nil, "done", "between", "late", "still")
		f.write("done")
		time.Sleep(1500 * time.Millisecond)
		f.want("before", "create done 200ms")

		f.fail(daemons.ErrUpgrading) // the upgrading node starts no more commands
		f.write("late")
		time.Sleep(10 * time.Second)
		f.want("during the upgrade", "create done 200ms", "create late 2.1s")
		f.stop()
		known := f.Stamps()
		f.write("between")

		next := newWatcherFixture(t)
		next.dir = f.dir
		next.watch(Config{}, known, "done", "between", "late", "still", "new")
		synctest.Sleep(10 * time.Second)
		slices.Sort(next.ran)
		next.want("afterwards", "create between 100ms", "create late 100ms")
		next.stop()
	})
}

// An unresponsive file system blocks neither startup nor shutdown, and leaks at most one goroutine. When it recovers,
// changes since the previous binary's last Stamp are detected.
func TestUnresponsiveFileSystemDoesNotBlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newWatcherFixture(t)
		var statCalls atomic.Int32
		unblock := make(chan struct{})
		f.stamp = func(path string) Stamp {
			statCalls.Add(1)
			<-unblock
			return stampOf(path)
		}

		known := map[string]Stamp{File{Path: f.path("old"), Command: "do old"}.key(): {Inode: 1}}
		f.write("old")
		f.write("new")
		start := time.Now()
		f.watch(Config{}, known, "old", "new")
		time.Sleep(time.Minute)

		if n := statCalls.Load(); n != 1 {
			t.Errorf("%d goroutines are scanning, want 1", n)
		}
		f.stop()
		if took := time.Since(start); took > time.Minute+2*fsTimeout {
			t.Errorf("startup and shutdown took %v", took-time.Minute)
		}
		if got := f.Stamps(); !maps.Equal(got, known) {
			t.Errorf("Known() = %v, want %v", got, known)
		}
		if n := strings.Count(f.logs.String(), "is not responding"); n != 1 {
			t.Errorf("warning logged %d times, want once:\n%s", n, &f.logs)
		}

		next := newWatcherFixture(t)
		next.dir, next.stamp = f.dir, f.stamp
		next.watch(Config{}, f.Stamps(), "old", "new")
		time.Sleep(time.Minute)
		next.want("while unresponsive")

		close(unblock)
		time.Sleep(5 * time.Second)
		next.want("after recovery", "modify old 1m0.1s")
		next.stop()
	})
}

// A slow file system is not reported as unresponsive.
func TestSlowFileSystemLogsNoWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newWatcherFixture(t)
		f.stamp = func(path string) Stamp {
			time.Sleep(pollInterval * 6 / 5)
			return stampOf(path)
		}

		f.watch(Config{}, nil, "a")
		time.Sleep(time.Minute)
		f.stop()
		time.Sleep(time.Minute) // let the last scan finish
		if f.logs.Len() > 0 {
			t.Errorf("unexpected log output: %s", &f.logs)
		}
	})
}

// Run returns despite a blocked scan. This test uses inotify and real time.
func TestRunReturnsDespiteBlockedScan(t *testing.T) {
	t.Parallel()
	unblock := make(chan struct{})
	defer close(unblock)
	calls := 0

	stamp := func(string) Stamp {
		if calls++; calls > 1 { // the first call comes from New
			<-unblock
		}
		return Stamp{}
	}

	w := newWatcher(Config{Files: []File{{Path: t.TempDir() + "/a", Command: "x"}}}, stamp, Executor{}, nil, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- w.Run(ctx, cancel) }()

	select {
	case err := <-done:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(20 * time.Second):
		t.Error("Run is blocked by an unresponsive file system")
	}
}

// A node that is not the lord skips the event and does not run the command later.
func TestNonLordSkipsEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newWatcherFixture(t)
		f.fail(daemons.ErrDeferredToNextLord)
		f.watch(Config{}, nil, "a")
		f.write("a")
		time.Sleep(5 * time.Second)
		f.fail(nil)
		time.Sleep(5 * time.Second)
		f.want("all the time", "create a 200ms")
		f.stop()
	})
}

// The notifier reports changes in a directory, including one that is created later or replaced. This test uses real
// time.
func TestDirNotifierReportsChanges(t *testing.T) {
	f := newWatcherFixture(t)
	events := make(chan struct{}, 1000)
	b, err := newDirNotifier([]string{f.dir, f.path("later")}, func() { events <- struct{}{} })
	if err != nil {
		t.Fatal(err)
	}
	defer b.close()

	b.addWatches()
	notify := func(what string) {
		t.Helper()
		select {
		case <-events:
		case <-time.After(20 * time.Second):
			t.Fatalf("no notification: %s", what)
		}

		for len(events) > 0 {
			<-events
		}
	}

	f.write("a")
	notify("a file was made")
	f.must(os.Rename(f.path("a"), f.path("b")))
	notify("a file was renamed")

	for range 3 {
		f.must(os.Mkdir(f.path("later"), 0o700))
		notify("a directory was made")
		for len(b.watched) < 2 { // succeeds once the kernel has dropped the old watch
			b.addWatches()
		}

		f.write("later/a")
		notify("a file was made there")
		f.must(os.RemoveAll(f.path("later")))
		notify("the directory was removed")
		for len(b.watched) > 1 {
			b.addWatches()
		}
	}
}

// End-to-end test with inotify and real time.
func TestRun(t *testing.T) {
	f := newWatcherFixture(t)
	jobs := make(chan daemons.Job, 10) // creating a file may also produce a modify event
	run := func(_ context.Context, j daemons.Job) daemons.JobResult {
		jobs <- j
		return daemons.JobResult{}
	}

	w := New(Config{Files: []File{{Path: f.path("a"), Command: "x"}}}, Executor{Run: run}, nil, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(t.Context())
	ready, done := make(chan struct{}), make(chan error)
	go func() { done <- w.Run(ctx, func() { close(ready) }) }()
	<-ready
	start := time.Now()
	f.write("a")

	select {
	case j := <-jobs:
		t.Logf("%s after %v", j.Env, time.Since(start))
	case <-time.After(20 * time.Second):
		t.Error("nothing ran")
	}

	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

func TestEventBetween(t *testing.T) {
	a, b := Stamp{Inode: 1, Time: 5}, Stamp{Inode: 2, Time: 5}
	for _, tt := range []struct {
		before, after Stamp
		want          Event
	}{
		{a, a, 0},
		{Stamp{}, Stamp{}, 0},
		{Stamp{}, a, Created},
		{a, b, Modified},
		{a, Stamp{}, Removed},
	} {
		if got := eventBetween(tt.before, tt.after); got != tt.want {
			t.Errorf("change(%v, %v) = %q, want %q", tt.before, tt.after, got, tt.want)
		}
	}

	for _, e := range []Event{Created, Modified, Removed} {
		if ParseEvent(e.String()) != e {
			t.Errorf("ParseEvent(%q) is another event", e)
		}
	}
	if ParseEvent("touch") != 0 || (Created|Removed).String() != "create,remove" {
		t.Error("ParseEvent or Event.String returned an unexpected result")
	}
}
