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

// Counter provides the cluster-wide number of times that each file was touched, by path.
type Counts interface {
	Seen(path string) int64                                 // reads this node's replica without blocking; may be stale
	Agreed(ctx context.Context, path string) (int64, error) // linearizable read
}

// ClusterRunner runs the commands of Config.Shared on this node when their files are touched on any node. A Watcher on
// each node increments the cluster-wide counts.
//
// The handled count is saved before a command starts. Each touch is therefore handled once per node, even if the node
// is killed or was down at the time. Touches during a command run it once more. All goroutines have exited when Run
// returns.
type Shared struct {
	commands
	files  []File
	counts Counts
	notes  string // file that stores the handled counts; empty disables persistence

	mu     sync.Mutex
	done   map[string]int64 // handled touch count, by File.key
	behind bool             // the last write of the state file failed
}

// NewClusterRunner returns a ClusterRunner for cfg.Shared.
func NewShared(cfg Config, run func(context.Context, daemons.Job) daemons.Outcome, counts Counts, notes string, log *slog.Logger) *Shared {
	return &Shared{commands: commands{run, cfg.Timeout, log}, files: cfg.Shared, counts: counts, notes: notes, done: map[string]int64{}}
}

// Run runs commands for cluster-wide touches until ctx is canceled, and then stops any running commands.
func (s *Shared) Run(ctx context.Context, ready func()) error {
	noted := s.load()
	for _, f := range s.files { // restore all counts before the state file is first rewritten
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

// follow runs one file's command whenever its touch count increases. It starts with a linearizable read, because at
// startup the local replica may be older than the state file.
func (s *Shared) follow(ctx context.Context, f File, done int64, known bool) {
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	agreed, err := s.counts.Agreed(ctx, f.Path)
	for ; err != nil; agreed, err = s.counts.Agreed(ctx, f.Path) { // retry until the cluster has a quorum
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
	if !known || done > agreed { // a new entry ignores earlier touches; a lower count means that the cluster was reset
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

// markHandled saves the handled touch count of a file. If the write fails, the command still runs and retrySave tries
// again.
func (s *Shared) note(f File, done int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.done[f.key()] = done
	s.save()
}

// save writes the state file. The caller must hold mu.
func (s *Shared) save() {
	if s.notes == "" {
		return
	}
	b, err := json.Marshal(s.done)
	if err == nil {
		err = atomicfile.Write(s.notes, b)
	}
	if err != nil && !s.behind {
		s.log.Warn("failed to save touch state; commands may run again after a restart", "err", err)
	}
	s.behind = err != nil
}

// retrySave retries failed writes of the state file until ctx is canceled.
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

// load reads the state file. Entries that are no longer configured are dropped at the next save.
func (s *Shared) load() (noted map[string]int64) {
	if s.notes == "" {
		return nil
	}
	b, err := os.ReadFile(s.notes)
	if err == nil {
		err = json.Unmarshal(b, &noted)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.log.Warn("failed to load touch state; skipping touches that occurred while the node was down", "err", err)
	}
	return noted
}
