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

// crowd is a cluster that counts touches, as one node of it sees that, and what the node ran for them.
type crowd struct {
	t     *testing.T
	notes string
	takes time.Duration // each command

	mu     sync.Mutex
	agreed int64
	behind int64 // touches that the node has not heard of
	cut    bool  // nobody agrees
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

// node is one life of the node's program.
func (c *crowd) node() (stop func()) {
	cfg := Config{Shared: []File{{Path: "a", Command: "do"}}}
	s := NewShared(cfg, c.run, c, c.notes, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(c.t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.Run(ctx, func() {}) //nolint:errcheck // nil
	}()
	return func() {
		cancel()
		<-done
	}
}

// set changes how things are, and gives the node time to notice.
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
		c.want("while the node is away", 3)
		c.set(func() { c.behind = 5 })
		stop = c.node()
		c.set(func() {})
		c.want("while it is back and has not caught up", 3)
		c.set(func() { c.behind = 2 })
		c.want("when it knows what it knew before", 3)
		c.set(func() { c.behind = 0 })
		c.want("when it knows all", 4)
		stop() // in the middle of the command
		stop = c.node()
		c.set(func() {})
		c.want("after an end in the middle", 4)
		stop()

		c.set(func() { c.agreed = 1 })
		stop = c.node()
		c.set(func() {})
		c.set(func() { c.agreed++ })
		c.want("in a cluster that has begun anew", 5)
		stop()
	})
}

// A program that begins nothing any more leaves a touch to the next one.
func TestSharedTouchIsHandedOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowd(t)
		stop := c.node()
		c.set(func() {})
		c.set(func() { c.agreed, c.fails = 1, daemons.ErrNotBegun })
		c.want("a touch at the end of a program", 1)
		stop()
		c.fails = nil
		stop = c.node()
		c.set(func() {})
		c.want("the next program", 2)
		stop()
	})
}

// Two commands for one file are told apart.
func TestSharedNotes(t *testing.T) {
	c := newCrowd(t)
	a, b := File{Path: "a", Command: "x"}, File{Path: "a", Command: "y"}
	s := NewShared(Config{}, nil, c, c.notes, slog.New(slog.DiscardHandler))
	s.note(a, 3)
	s.note(b, 4)
	if noted := s.load(); len(noted) != 2 || noted[a.key()] != 3 || noted[b.key()] != 4 {
		t.Errorf("the notes are %v", noted)
	}
}

// A disk that was full when a command began has the note as soon as there is room: the next program does not run it again.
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
				stop2 := c.node() // as after a death of the first
				c.set(func() {})
				stop2()
				c.want("a touch", 1)
			})
		})
	}
}
