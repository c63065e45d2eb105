package daemons

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/daemons/vip"
)

// sweepMargin is added to a leftover guardian's shutdown timeout before Sweep kills it.
const sweepMargin = 500 * time.Millisecond

// maxConcurrentUnlordHooks limits how many guardian processes Sweep starts at a time to run unlord hooks.
const maxConcurrentUnlordHooks = 4

// SweptEpoch identifies an epoch from a previous run of this node whose processes have all exited.
type SweptEpoch struct {
	Legion      string
	Epoch       uint64
	Incarnation uint64
	Undone      bool   // all unlord hooks have succeeded
	Failure     string // which unlord hook failed and how, if one did; it is not run again
}

// Sweep kills the processes that guardians of previous runs of this node left behind, and waits until they have exited.
// A guardian that is already shutting down gets its full shutdown timeout first. Sweep then runs outstanding unlord
// hooks, once for all epochs of a legion that have identical hooks.
//
// The data directory must be locked, which guarantees that every state file in stateDir belongs to a dead node or to
// the current incarnation. Files of the given incarnation are skipped; pass 0 if there is none.
func Sweep(ctx context.Context, stateDir string, incarnation uint64, binary string, log *slog.Logger) ([]SweptEpoch, error) {
	return sweep(ctx, stateDir, incarnation, startOptions{binary: binary}, log)
}

func sweep(ctx context.Context, stateDir string, incarnation uint64, opt startOptions, log *slog.Logger) ([]SweptEpoch, error) {
	s, err := startSweep(ctx, stateDir, incarnation, opt, log)
	if err != nil {
		return nil, err
	}
	s.Wait()
	return s.Results()
}

// Sweeper is a Sweep in progress. Its methods are safe for concurrent use.
type Sweeper struct {
	groups  []*sweepGroup
	readErr error // of the state files that belong to no group
}

// sweepGroup has the state files with the same legion and unlord hooks.
type sweepGroup struct {
	entries []*sweepEntry
	legion  string
	done    chan struct{}
}

func (g *sweepGroup) isDone() bool {
	select {
	case <-g.done:
		return true
	default:
		return false
	}
}

// StartSweep begins a Sweep in the background. The caller must call Wait.
func StartSweep(ctx context.Context, stateDir string, incarnation uint64, binary string, log *slog.Logger) (*Sweeper, error) {
	return startSweep(ctx, stateDir, incarnation, startOptions{binary: binary}, log)
}

func startSweep(ctx context.Context, stateDir string, incarnation uint64, opt startOptions, log *slog.Logger) (*Sweeper, error) {
	stateDir, err := filepath.Abs(stateDir) // as for a guardian's own state file
	if err != nil {
		return nil, fmt.Errorf("sweep: %w", err)
	}
	paths, err := listStateFiles(stateDir)
	if err != nil {
		return nil, fmt.Errorf("sweep: %w", err)
	}

	s := &Sweeper{}
	all := make([]sweepEntry, len(paths))
	for i, path := range paths {
		all[i] = sweepEntry{path: path, killed: make(chan struct{}), stuck: make(chan struct{})}
		all[i].err = all[i].read(incarnation, log)
		s.readErr = errors.Join(s.readErr, all[i].err)
	}

	semaphore := make(chan struct{}, maxConcurrentUnlordHooks)
	groups := groupByUnlordHooks(all)
	for _, key := range slices.Sorted(maps.Keys(groups)) {
		entries := groups[key]
		group := &sweepGroup{entries: entries, legion: entries[0].Legion, done: make(chan struct{})}
		s.groups = append(s.groups, group)
		go func() { // concurrently, so that one legion does not delay another
			defer close(group.done)
			left := killGroup(ctx, slices.Clone(entries), log)
			semaphore <- struct{}{}
			cleanUpGroup(ctx, left, opt, log)
			<-semaphore
		}()
	}
	return s, nil
}

// Wait returns when the sweep has finished.
func (s *Sweeper) Wait() {
	for _, group := range s.groups {
		<-group.done
	}
}

// WaitUnlessStuck is like Wait, but does not wait for processes that survive SIGKILL, or for the unlord hooks that must
// follow their exit. Such a process runs no more code.
func (s *Sweeper) WaitUnlessStuck() {
	for _, group := range s.groups {
		stuck := false
		for _, entry := range group.entries {
			select {
			case <-entry.killed:
			case <-entry.stuck:
				stuck = true
			}
		}
		if !stuck {
			<-group.done
		}
	}
}

// Finished reports whether Wait would return at once.
func (s *Sweeper) Finished() bool {
	return !slices.ContainsFunc(s.groups, func(g *sweepGroup) bool { return !g.isDone() })
}

// Pending reports whether a process of the legion may remain, or its unlord hooks have yet to finish.
func (s *Sweeper) Pending(legion string) bool {
	failed := func(e *sweepEntry) bool { return e.err != nil }
	return slices.ContainsFunc(s.groups, func(g *sweepGroup) bool {
		return g.legion == legion && (!g.isDone() || slices.ContainsFunc(g.entries, failed))
	})
}

// Results returns the epochs that have been swept so far, and the errors.
func (s *Sweeper) Results() (swept []SweptEpoch, err error) {
	err = s.readErr
	for _, group := range s.groups {
		if !group.isDone() {
			continue
		}
		for _, entry := range group.entries {
			if entry.err == nil {
				swept = append(swept, entry.SweptEpoch)
			}
			err = errors.Join(err, entry.err)
		}
	}

	if err != nil {
		return swept, fmt.Errorf("sweep: %w", err)
	}
	return swept, nil
}

// sweepEntry is one state file found by Sweep, with the result of cleaning up after it.
type sweepEntry struct {
	SweptEpoch
	path  string
	state *stateFile // nil if the file is unusable or belongs to the current incarnation
	err   error

	killed chan struct{} // closed when killProcesses has returned
	stuck  chan struct{} // closed when only processes are left that have survived SIGKILL
}

func (e *sweepEntry) read(incarnation uint64, log *slog.Logger) error {
	file, err := readStateFile(e.path)
	switch {
	case errors.Is(err, os.ErrNotExist): // the guardian finished and removed the file
		return nil
	case errors.Is(err, errEmptyStateFile):
		return removeStateFile(e.path)
	case errors.Is(err, errInvalidStateFile):
		log.Error("invalid guardian state file; renaming it to .broken", "err", err)
		return os.Rename(e.path, e.path+".broken")
	case err != nil:
		return err
	case file.Incarnation == incarnation:
		return nil
	}

	e.state = file
	e.SweptEpoch = SweptEpoch{Legion: file.Legion, Epoch: file.Epoch, Incarnation: file.Incarnation}
	return nil
}

// killGroup kills the leftover processes of each entry, and returns the entries whose unlord hooks still have to run.
func killGroup(ctx context.Context, group []*sweepEntry, log *slog.Logger) []*sweepEntry {
	var wg sync.WaitGroup
	for _, entry := range group {
		wg.Go(func() { entry.err = entry.killProcesses(ctx, log.With("legion", entry.Legion, "epoch", entry.Epoch)) })
	}
	wg.Wait()
	return slices.DeleteFunc(group, func(entry *sweepEntry) bool { return entry.err != nil || entry.Undone || entry.Failure != "" })
}

func (e *sweepEntry) killProcesses(ctx context.Context, log *slog.Logger) error {
	defer close(e.killed)
	defer setStuck(e.path, nil)
	file := e.state
	if file.KernelBootID == kernelBootID() {
		r := proc.Tree{PID: file.PID, StartTime: file.StartTime, Cgroup: file.Cgroup, Token: file.Token, Users: file.Users, Adopted: proc.AdoptedPath(e.path)}
		markStuck := sync.OnceFunc(func() { close(e.stuck) })
		r.OnStuck = func(stuck []proc.Process) {
			setStuck(e.path, proc.Names(stuck))
			mayBeRunning := func(p proc.Process) bool { return p.Signal(unix.SIGKILL) != nil }
			if !slices.ContainsFunc(stuck, mayBeRunning) {
				markStuck()
			}
		}

		if err := r.AwaitGuardian(ctx, e.path, file.ShutdownTimeout+sweepMargin, log); err != nil {
			return err
		}
		if err := r.KillUntilEmpty(ctx, log); err != nil {
			return err
		}
		file.Cgroup.Remove() // a leftover empty cgroup is harmless
		// The node is about to release the old lease (R31), possibly before the lifetime of its floating IPs ends.
		if err := vip.Remove(file.VIPs); err != nil {
			return err
		}
	}

	os.Remove(proc.AdoptedPath(e.path)) // usually absent
	_, err := os.Stat(e.path)
	e.Undone = errors.Is(err, os.ErrNotExist) // the guardian ran its own unlord hooks and removed the file
	if failure, _ := os.ReadFile(protocol.FailurePath(e.path)); len(failure) > 0 && !e.Undone {
		e.Failure = string(failure)
		return removeStateFile(e.path)
	}
	return nil
}

// groupByUnlordHooks groups the entries that have the same legion and unlord hooks.
func groupByUnlordHooks(all []sweepEntry) map[string][]*sweepEntry {
	groups := map[string][]*sweepEntry{}
	for i := range all {
		if entry := &all[i]; entry.err == nil && entry.state != nil {
			key := strings.Join(append([]string{entry.Legion}, entry.state.UnlordHooks...), "\x00")
			groups[key] = append(groups[key], entry)
		}
	}
	return groups
}

// cleanUpGroup runs the unlord hooks once, for the newest epoch of the group, and removes all its state files unless
// the hooks were interrupted. All epochs changed the same machine, so a hook that removes an IP address would fail on a
// second run.
func cleanUpGroup(ctx context.Context, group []*sweepEntry, opt startOptions, log *slog.Logger) {
	if len(group) == 0 {
		return
	}

	newest := slices.MaxFunc(group, func(a, b *sweepEntry) int { return cmp.Compare(a.Epoch, b.Epoch) })
	newest.err = ctx.Err()
	if newest.err != nil {
		return
	}

	results := newest.runUnlordHooks(opt, log)
	for _, entry := range group {
		entry.Undone = results.Succeeded()
		entry.Failure = results.Failure()
		log.Info("cleaned up after the previous run", "legion", entry.Legion, "epoch", entry.Epoch, "unlord_hooks_ok", entry.Undone)
		if entry.Undone || entry.Failure != "" {
			entry.err = removeStateFile(entry.path)
		}
	}
}

func (e *sweepEntry) runUnlordHooks(opt startOptions, log *slog.Logger) protocol.HookResults {
	file := e.state
	if len(file.UnlordHooks) > 0 {
		c := Spec{
			Legion: file.Legion, Epoch: file.Epoch, Node: file.Node, Incarnation: file.Incarnation,
			UnlordHooks: file.UnlordHooks, HookTimeout: file.HookTimeout, WorkDir: file.WorkDir, EpochDir: file.EpochDir, Forever: true,
		}
		opt.stateFile = e.path
		opt.unlord = make(protocol.HookResults, len(file.UnlordHooks))
		return runUnlordHooks(c, opt, log.With("legion", file.Legion, "epoch", file.Epoch))
	}
	return nil
}
