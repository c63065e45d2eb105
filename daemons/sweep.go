package daemons

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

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
	paths, err := listStateFiles(stateDir)
	if err != nil {
		return nil, fmt.Errorf("sweep: %w", err)
	}
	all := make([]sweepEntry, len(paths))
	for i, path := range paths {
		all[i].path = path
		all[i].err = all[i].read(incarnation, log)
	}
	var wg sync.WaitGroup
	semaphore := make(chan struct{}, maxConcurrentUnlordHooks)
	for _, group := range groupByUnlordHooks(all) { // concurrently, so that one legion does not delay another
		wg.Go(func() {
			left := killGroup(ctx, group, log)
			semaphore <- struct{}{}
			cleanUpGroup(ctx, left, opt, log)
			<-semaphore
		})
	}
	wg.Wait()
	var (
		out  []SweptEpoch
		errs []error
	)
	for _, l := range all {
		switch {
		case l.err != nil:
			errs = append(errs, fmt.Errorf("sweep: %w", l.err))
		case l.state != nil:
			out = append(out, l.SweptEpoch)
		}
	}
	return out, errors.Join(errs...)
}

// sweepEntry is one state file found by Sweep, with the result of cleaning up after it.
type sweepEntry struct {
	SweptEpoch
	path  string
	state *stateFile // nil if the file is unusable or belongs to the current incarnation
	err   error
}

func (l *sweepEntry) read(incarnation uint64, log *slog.Logger) error {
	n, err := readStateFile(l.path)
	switch {
	case errors.Is(err, os.ErrNotExist): // the guardian finished and removed the file
		return nil
	case errors.Is(err, errEmptyStateFile):
		return removeStateFile(l.path)
	case errors.Is(err, errInvalidStateFile):
		log.Error("invalid guardian state file; renaming it to .broken", "err", err)
		return os.Rename(l.path, l.path+".broken")
	case err != nil:
		return err
	case n.Incarnation == incarnation:
		return nil
	}
	l.state = n
	l.SweptEpoch = SweptEpoch{Legion: n.Legion, Epoch: n.Epoch, Incarnation: n.Incarnation}
	return nil
}

// killGroup kills the leftover processes of each entry, and returns the entries whose unlord hooks still have to run.
func killGroup(ctx context.Context, group []*sweepEntry, log *slog.Logger) []*sweepEntry {
	var wg sync.WaitGroup
	for _, l := range group {
		wg.Go(func() { l.err = l.killProcesses(ctx, log.With("legion", l.Legion, "epoch", l.Epoch)) })
	}
	wg.Wait()
	return slices.DeleteFunc(group, func(l *sweepEntry) bool { return l.err != nil || l.Undone || l.Failure != "" })
}

func (l *sweepEntry) killProcesses(ctx context.Context, log *slog.Logger) error {
	n := l.state
	if n.KernelBootID == kernelBootID() {
		r := proc.Tree{PID: n.PID, StartTime: n.StartTime, Cgroup: n.Cgroup, Token: n.Token, Users: n.Users, Adopted: proc.AdoptedPath(l.path)}
		if err := r.AwaitGuardian(ctx, l.path, n.ShutdownTimeout+sweepMargin, log); err != nil {
			return err
		}
		if err := r.KillUntilEmpty(ctx, log); err != nil {
			return err
		}
		n.Cgroup.Remove() // a leftover empty cgroup is harmless
		// The node is about to release the old lease (R31), possibly before the lifetime of its floating IPs ends.
		if err := vip.Remove(n.VIPs); err != nil {
			return err
		}
	}
	os.Remove(proc.AdoptedPath(l.path)) // usually absent
	_, err := os.Stat(l.path)
	l.Undone = errors.Is(err, os.ErrNotExist) // the guardian ran its own unlord hooks and removed the file
	if failure, _ := os.ReadFile(protocol.FailurePath(l.path)); len(failure) > 0 && !l.Undone {
		l.Failure = string(failure)
		return removeStateFile(l.path)
	}
	return nil
}

// groupByUnlordHooks groups the entries that have the same legion and unlord hooks.
func groupByUnlordHooks(all []sweepEntry) map[string][]*sweepEntry {
	groups := map[string][]*sweepEntry{}
	for i := range all {
		if l := &all[i]; l.err == nil && l.state != nil {
			key := strings.Join(append([]string{l.Legion}, l.state.UnlordHooks...), "\x00")
			groups[key] = append(groups[key], l)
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
	for _, l := range group {
		l.Undone = results.Succeeded()
		l.Failure = results.Failure()
		log.Info("cleaned up after the previous run", "legion", l.Legion, "epoch", l.Epoch, "unlord_hooks_ok", l.Undone)
		if l.Undone || l.Failure != "" {
			l.err = removeStateFile(l.path)
		}
	}
}

func (l *sweepEntry) runUnlordHooks(opt startOptions, log *slog.Logger) protocol.HookResults {
	n := l.state
	if len(n.UnlordHooks) > 0 {
		c := Spec{
			Legion: n.Legion, Epoch: n.Epoch, Node: n.Node, Incarnation: n.Incarnation,
			UnlordHooks: n.UnlordHooks, HookTimeout: n.HookTimeout, Forever: true,
		}
		opt.stateFile = l.path
		opt.unlord = make(protocol.HookResults, len(n.UnlordHooks))
		return runUnlordHooks(c, opt, log.With("legion", n.Legion, "epoch", n.Epoch))
	}
	return nil
}
