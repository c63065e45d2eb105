package touch

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"sync"
	"time"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/atomicfile"
)

// Counts are how often files were touched, by their paths, on all nodes of a cluster together.
type Counts interface {
	Seen(path string) int64                                 // as far as this node knows, which may be a moment behind; it waits for nobody
	Agreed(ctx context.Context, path string) (int64, error) // as all know it
}

// Shared runs the commands of Config.Shared on this node when their files were touched on any node. Who counts the touches
// is a Watcher on each of them.
//
// A note of what was done is made before a command begins. So a touch counts once on each node, also on one that is killed
// or was not running when it came; what comes while the command runs has it run once more. It owns its goroutines; all have
// ended when Run returns.
type Shared struct {
	commands
	files  []File
	counts Counts
	notes  string // the file where they are kept; empty: nowhere

	mu     sync.Mutex
	done   map[string]int64 // by File.key
	behind bool             // the notes could not be written
}

// NewShared prepares to run commands.
func NewShared(cfg Config, run func(context.Context, daemons.Job) daemons.Outcome, counts Counts, notes string, log *slog.Logger) *Shared {
	return &Shared{commands: commands{run, cfg.Timeout, log}, files: cfg.Shared, counts: counts, notes: notes, done: map[string]int64{}}
}

// Run follows the touches until ctx ends, and then ends the commands that still run.
func (s *Shared) Run(ctx context.Context, ready func()) error {
	noted := s.load()
	for _, f := range s.files { // before the first new note is written
		if last, known := noted[f.key()]; known {
			s.done[f.key()] = last
		}
	}
	ready()
	var wg sync.WaitGroup
	for _, f := range s.files {
		last, known := noted[f.key()]
		wg.Go(func() { s.follow(ctx, f, last, known) })
	}
	s.catchUp(ctx)
	wg.Wait()
	return nil
}

// follow runs the command of one file. What this node knows while it starts may be older than its notes.
func (s *Shared) follow(ctx context.Context, f File, done int64, known bool) {
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	agreed, err := s.counts.Agreed(ctx, f.Path)
	for ; err != nil; agreed, err = s.counts.Agreed(ctx, f.Path) { // there is no quorum yet
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
	if !known || done > agreed { // nobody has asked for what came before; or the cluster has begun anew
		done = agreed
	}
	for s.note(f, done); ctx.Err() == nil; {
		if now := s.counts.Seen(f.Path); now > done {
			s.note(f, now)
			if !s.command(ctx, f, "touch") {
				s.note(f, done)
				return
			}
			done = now
			continue
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
}

// note keeps how far the command of a file has come. Where that is not possible it runs all the same, and catchUp tries again.
func (s *Shared) note(f File, done int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.done[f.key()] = done
	s.save()
}

// save writes the notes. The mutex is held.
func (s *Shared) save() {
	if s.notes == "" {
		return
	}
	b, err := json.Marshal(s.done)
	if err == nil {
		err = atomicfile.Write(s.notes, b)
	}
	if err != nil && !s.behind {
		s.log.Warn("it is not kept which touches were answered: after a restart their commands may run again", "err", err)
	}
	s.behind = err != nil
}

// catchUp saves what could not be saved before, until ctx ends.
func (s *Shared) catchUp(ctx context.Context) {
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		s.mu.Lock()
		if s.behind {
			s.save()
		}
		s.mu.Unlock()
	}
}

// load reads the notes. Files that are not in the ini any more are forgotten with the next note.
func (s *Shared) load() (noted map[string]int64) {
	if s.notes == "" {
		return nil
	}
	b, err := os.ReadFile(s.notes)
	if err == nil {
		err = json.Unmarshal(b, &noted)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.log.Warn("it is not known which touches were answered: those that came while the node was away are passed over", "err", err)
	}
	return noted
}
