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

	"github.com/cohortd/cohort/internal/sys/atomicfile"
)

// Counter provides the cluster-wide number of times that each file was touched, by path.
type Counter interface {
	LocalCount(path string) int64                                   // reads this node's replica without blocking; may be stale
	CommittedCount(ctx context.Context, path string) (int64, error) // linearizable read
}

// ClusterRunner runs the commands of Config.Shared on this node when their files are touched on any node. A Watcher on
// each node increments the cluster-wide counts.
//
// The handled count is saved before a command starts. Each touch is therefore handled once per node, even if the node
// is killed or was down at the time. Touches during a command run it once more. All goroutines have exited when Run
// returns.
type ClusterRunner struct {
	commandRunner
	files     []File
	counts    Counter
	statePath string // file that stores the handled counts; empty disables persistence

	mu    sync.Mutex
	done  map[string]int64 // handled touch count, by File.key
	dirty bool             // the last write of the state file failed
}

// NewClusterRunner returns a ClusterRunner for cfg.Shared.
func NewClusterRunner(cfg Config, executor Executor, counts Counter, statePath string, log *slog.Logger) *ClusterRunner {
	return &ClusterRunner{
		commandRunner: commandRunner{executor, cfg.Timeout, log},
		files:         cfg.Shared,
		counts:        counts,
		statePath:     statePath,
		done:          map[string]int64{},
	}
}

// Run runs commands for cluster-wide touches until ctx is canceled, and then stops any running commands.
func (r *ClusterRunner) Run(ctx context.Context, ready func()) error {
	saved := r.load()
	for _, f := range r.files { // restore all counts before the state file is first rewritten
		if last, known := saved[f.key()]; known {
			r.done[f.key()] = last
		}
	}

	ready()
	var wg sync.WaitGroup
	for _, f := range r.files {
		last, known := saved[f.key()]
		wg.Go(func() { r.follow(ctx, f, last, known) })
	}

	r.retrySave(ctx)
	wg.Wait()
	return nil
}

// follow runs one file's command whenever its touch count increases. It starts with a linearizable read, because at
// startup the local replica may be older than the state file.
func (r *ClusterRunner) follow(ctx context.Context, f File, done int64, known bool) {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	committed, err := r.counts.CommittedCount(ctx, f.Path)
	for ; err != nil; committed, err = r.counts.CommittedCount(ctx, f.Path) { // retry until the cluster has a quorum
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}

	if !known || done > committed { // a new entry ignores earlier touches; a lower count means that the cluster was reset
		done = committed
	}

	for r.markHandled(f, done); ctx.Err() == nil; {
		if now := r.counts.LocalCount(f.Path); now > done && r.inheritedRuns(f) == 0 {
			r.markHandled(f, now)
			if !r.runCommand(ctx, f, "touch") {
				r.markHandled(f, done)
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
func (r *ClusterRunner) markHandled(f File, done int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.done[f.key()] = done
	r.save()
}

// save writes the state file. The caller must hold mu.
func (r *ClusterRunner) save() {
	if r.statePath == "" {
		return
	}
	b, err := json.Marshal(r.done)
	if err == nil {
		err = atomicfile.Write(r.statePath, b)
	}
	if err != nil && !r.dirty {
		r.log.Warn("failed to save touch state; commands may run again after a restart", "err", err)
	}
	r.dirty = err != nil
}

// retrySave retries failed writes of the state file until ctx is canceled.
func (r *ClusterRunner) retrySave(ctx context.Context) {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		r.mu.Lock()
		if r.dirty {
			r.save()
		}
		r.mu.Unlock()
	}
}

// load reads the state file. Entries that are no longer configured are dropped at the next save.
func (r *ClusterRunner) load() (saved map[string]int64) {
	if r.statePath == "" {
		return nil
	}
	b, err := os.ReadFile(r.statePath)
	if err == nil {
		err = json.Unmarshal(b, &saved)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		r.log.Warn("failed to load touch state; skipping touches that occurred while the node was down", "err", err)
	}
	return saved
}
