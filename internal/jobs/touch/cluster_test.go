package touch

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/daemons"
)

// fakeCluster implements Counter as one node sees it, and records the commands that the node ran.
type fakeCluster struct {
	t         *testing.T
	statePath string
	runTime   time.Duration // duration of each command
	inherited func(File) int

	mu          sync.Mutex
	committed   int64
	lag         int64 // touches that have not reached this node's replica
	partitioned bool  // linearizable reads fail for lack of a quorum
	fails       error
	start       time.Time
	ran         []time.Duration
}

var errNoQuorum = errors.New("no quorum")

func newFakeCluster(t *testing.T) *fakeCluster {
	return &fakeCluster{t: t, statePath: filepath.Join(t.TempDir(), "notes"), runTime: time.Millisecond, start: time.Now()}
}

func (c *fakeCluster) LocalCount(string) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.committed - c.lag
}

func (c *fakeCluster) CommittedCount(context.Context, string) (int64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.partitioned {
		return 0, errNoQuorum
	}
	return c.committed, nil
}

func (c *fakeCluster) run(ctx context.Context, _ daemons.Job) daemons.JobResult {
	c.mu.Lock()
	c.ran = append(c.ran, time.Since(c.start))
	fails := c.fails
	c.mu.Unlock()
	if fails != nil {
		return daemons.JobResult{Err: fails}
	}

	select {
	case <-time.After(c.runTime):
		return daemons.JobResult{Duration: c.runTime}
	case <-ctx.Done():
		return daemons.JobResult{Err: ctx.Err(), Duration: time.Nanosecond}
	}
}

// startNode starts a ClusterRunner, simulating one run of the node.
func (c *fakeCluster) startNode() (stop func()) {
	cfg := Config{Shared: []File{{Path: "a", Command: "do"}}}
	s := NewClusterRunner(cfg, Executor{Run: c.run, Inherited: c.inherited}, c, c.statePath, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(c.t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.Run(ctx, func() {}) // always nil
	}()
	return func() {
		cancel()
		<-done
	}
}

// set changes the cluster's state and waits for the node to react.
func (c *fakeCluster) set(change func()) {
	c.mu.Lock()
	change()
	c.mu.Unlock()
	time.Sleep(5 * time.Second)
}

func (c *fakeCluster) want(when string, runs int) {
	c.t.Helper()
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.ran) != runs {
		c.t.Errorf("%s: %d runs, at %v, want %d", when, len(c.ran), c.ran, runs)
	}
}

func TestClusterRunnerHandlesEachTouchOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t)
		c.set(func() { c.committed, c.partitioned = 7, true })
		stop := c.startNode()
		c.set(func() {})
		c.set(func() { c.partitioned = false })
		c.want("touches before the first start", 0)
		c.set(func() { c.committed++ })
		c.want("a touch", 1)

		c.runTime = time.Minute
		c.set(func() { c.committed++ })
		c.set(func() { c.committed++ })
		c.set(func() { c.committed++ })
		c.want("two while its command runs", 2)
		time.Sleep(time.Hour)
		c.want("afterwards", 3)

		stop()
		c.set(func() { c.committed++ })
		c.set(func() { c.committed++ })
		c.want("while the node is down", 3)

		c.set(func() { c.lag = 5 })
		stop = c.startNode()
		c.set(func() {})
		c.want("while it is back and has not caught up", 3)

		c.set(func() { c.lag = 2 })
		c.want("replica at the saved count", 3)
		c.set(func() { c.lag = 0 })
		c.want("replica caught up", 4)

		stop() // while the command is running
		stop = c.startNode()
		c.set(func() {})
		c.want("after a restart during the command", 4)
		stop()

		c.set(func() { c.committed = 1 })
		stop = c.startNode()
		c.set(func() {})
		c.set(func() { c.committed++ })
		c.want("after a cluster reset", 5)
		stop()
	})
}

// A touch whose command cannot start during an upgrade is handled by the new binary.
func TestClusterTouchSurvivesUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t)
		stop := c.startNode()
		c.set(func() {})
		c.set(func() { c.committed, c.fails = 1, daemons.ErrUpgrading })
		c.want("touch during an upgrade", 1)

		stop()
		c.fails = nil
		stop = c.startNode()
		c.set(func() {})
		c.want("after the upgrade", 2)
		stop()
	})
}

// Two commands for the same file have separate handled counts.
func TestClusterRunnerTracksCommandsSeparately(t *testing.T) {
	c := newFakeCluster(t)
	a, b := File{Path: "a", Command: "x"}, File{Path: "a", Command: "y"}
	s := NewClusterRunner(Config{}, Executor{}, c, c.statePath, slog.New(slog.DiscardHandler))
	s.markHandled(a, 3)
	s.markHandled(b, 4)
	if saved := s.load(); len(saved) != 2 || saved[a.key()] != 3 || saved[b.key()] != 4 {
		t.Errorf("saved state = %v", saved)
	}
}

// If the disk is full when a command starts, the state is saved once space is available, so a restart does not run the
// command again.
func TestClusterRunnerRetriesSaveAfterFullDisk(t *testing.T) {
	for name, block := range map[string]func(path string) error{
		"cannot be written": func(path string) error { return os.Mkdir(path, 0o700) },
		"cannot be synced":  func(path string) error { return os.Symlink(os.DevNull, path) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newFakeCluster(t)
				c.runTime = time.Hour
				stop := c.startNode()
				defer stop()

				c.set(func() {})
				if err := block(c.statePath + ".new"); err != nil {
					t.Fatal(err)
				}

				c.set(func() { c.committed++ })
				if err := os.RemoveAll(c.statePath + ".new"); err != nil { // a failed write removes its temporary file
					t.Error(err)
				}

				c.set(func() {})
				stop2 := c.startNode() // simulates a restart after a crash
				c.set(func() {})
				stop2()
				c.want("a touch", 1)
			})
		})
	}
}
