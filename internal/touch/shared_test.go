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
type crowd struct {
	t     *testing.T
	notes string
	takes time.Duration // duration of each command

	mu     sync.Mutex
	agreed int64
	behind int64 // touches that have not reached this node's replica
	cut    bool  // linearizable reads fail for lack of a quorum
	fails  error
	began  time.Time
	ran    []time.Duration
}

var errCut = errors.New("no quorum")

func newCrowd(t *testing.T) *crowd {
	return &crowd{t: t, notes: filepath.Join(t.TempDir(), "notes"), takes: time.Millisecond, began: time.Now()}
}

func (c *crowd) Seen(string) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.agreed - c.behind
}

func (c *crowd) Agreed(context.Context, string) (int64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cut {
		return 0, errCut
	}
	return c.agreed, nil
}

func (c *crowd) run(ctx context.Context, _ daemons.Job) daemons.Outcome {
	c.mu.Lock()
	c.ran = append(c.ran, time.Since(c.began))
	fails := c.fails
	c.mu.Unlock()
	if fails != nil {
		return daemons.Outcome{Err: fails}
	}
	select {
	case <-time.After(c.takes):
		return daemons.Outcome{Took: c.takes}
	case <-ctx.Done():
		return daemons.Outcome{Err: ctx.Err(), Took: time.Nanosecond}
	}
}

// startNode starts a ClusterRunner, simulating one run of the node.
func (c *crowd) node() (stop func()) {
	cfg := Config{Shared: []File{{Path: "a", Command: "do"}}}
	s := NewShared(cfg, c.run, c, c.notes, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(c.t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.Run(ctx, func() {}) //nolint:errcheck // always nil
	}()
	return func() {
		cancel()
		<-done
	}
}

// set changes the cluster's state and waits for the node to react.
func (c *crowd) set(change func()) {
	c.mu.Lock()
	change()
	c.mu.Unlock()
	time.Sleep(5 * time.Second)
}

func (c *crowd) want(when string, runs int) {
	c.t.Helper()
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.ran) != runs {
		c.t.Errorf("%s: %d runs, at %v, want %d", when, len(c.ran), c.ran, runs)
	}
}

func TestSharedTouches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowd(t)
		c.set(func() { c.agreed, c.cut = 7, true })
		stop := c.node()
		c.set(func() {})
		c.set(func() { c.cut = false })
		c.want("touches before the first start", 0)
		c.set(func() { c.agreed++ })
		c.want("a touch", 1)

		c.takes = time.Minute
		c.set(func() { c.agreed++ })
		c.set(func() { c.agreed++ })
		c.set(func() { c.agreed++ })
		c.want("two while its command runs", 2)
		time.Sleep(time.Hour)
		c.want("afterwards", 3)

		stop()
		c.set(func() { c.agreed++ })
		c.set(func() { c.agreed++ })
		c.want("while the node is down", 3)
		c.set(func() { c.behind = 5 })
		stop = c.node()
		c.set(func() {})
		c.want("while it is back and has not caught up", 3)
		c.set(func() { c.behind = 2 })
		c.want("replica at the saved count", 3)
		c.set(func() { c.behind = 0 })
		c.want("replica caught up", 4)
		stop() // while the command is running
		stop = c.node()
		c.set(func() {})
		c.want("after a restart during the command", 4)
		stop()

		c.set(func() { c.agreed = 1 })
		stop = c.node()
		c.set(func() {})
		c.set(func() { c.agreed++ })
		c.want("after a cluster reset", 5)
		stop()
	})
}

// A touch whose command cannot start during an upgrade is handled by the new binary.
func TestSharedTouchIsHandedOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowd(t)
		stop := c.node()
		c.set(func() {})
		c.set(func() { c.agreed, c.fails = 1, daemons.ErrNotBegun })
		c.want("touch during an upgrade", 1)
		stop()
		c.fails = nil
		stop = c.node()
		c.set(func() {})
		c.want("after the upgrade", 2)
		stop()
	})
}

// Two commands for the same file have separate handled counts.
func TestSharedNotes(t *testing.T) {
	c := newCrowd(t)
	a, b := File{Path: "a", Command: "x"}, File{Path: "a", Command: "y"}
	s := NewShared(Config{}, nil, c, c.notes, slog.New(slog.DiscardHandler))
	s.note(a, 3)
	s.note(b, 4)
	if noted := s.load(); len(noted) != 2 || noted[a.key()] != 3 || noted[b.key()] != 4 {
		t.Errorf("saved state = %v", noted)
	}
}

// If the disk is full when a command starts, the state is saved once space is available, so a restart does not run the
// command again.
func TestSharedNotesAfterAFullDisk(t *testing.T) {
	for name, block := range map[string]func(path string) error{
		"cannot be written": func(path string) error { return os.Mkdir(path, 0o700) },
		"cannot be synced":  func(path string) error { return os.Symlink(os.DevNull, path) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCrowd(t)
				c.takes = time.Hour
				stop := c.node()
				defer stop()
				c.set(func() {})
				if err := block(c.notes + ".new"); err != nil {
					t.Fatal(err)
				}
				c.set(func() { c.agreed++ })
				if err := os.Remove(c.notes + ".new"); err != nil {
					t.Error(err)
				}
				c.set(func() {})
				stop2 := c.node() // simulates a restart after a crash
				c.set(func() {})
				stop2()
				c.want("a touch", 1)
			})
		})
	}
}
