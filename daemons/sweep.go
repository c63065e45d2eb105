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
)

// sweepMargin is what a guardian gets beyond the time that it may take.
const sweepMargin = 500 * time.Millisecond

// maxConcurrentUnlordHooks is how many guardians may run unlord hooks at a time: each is a process.
const maxConcurrentUnlordHooks = 4

// Swept is an epoch of an earlier life of this node of which nothing is left now.
type Swept struct {
	Legion string
	Epoch  uint64
	Boot   uint64
	Undone bool // false: an unlord hook failed, and will be tried again at the next start
}

// Sweep ends whatever guardians of earlier boots of this node have left behind, and waits until it is gone; unlord hooks
// that did not run are run, once for all epochs of a legion that have the same. It must be called with the data directory
// locked: then each state file in stateDir is a dead node's, but for those of this boot; 0 is none. A guardian that is ending by
// itself is given the time that it may take.
func Sweep(ctx context.Context, stateDir string, incarnation uint64, binary string, log *slog.Logger) ([]Swept, error) {
	return sweep(ctx, stateDir, incarnation, startOptions{binary: binary}, log)
}

func sweep(ctx context.Context, stateDir string, incarnation uint64, opt startOptions, log *slog.Logger) ([]Swept, error) {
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
	for _, group := range groupByUnlordHooks(all) { // no legion waits for what another has left
		wg.Go(func() {
			left := killGroup(ctx, group, log)
			semaphore <- struct{}{}
			cleanUpGroup(ctx, left, opt, log)
			<-semaphore
		})
	}
	wg.Wait()
	var (
		out  []Swept
		errs []error
	)
	for _, l := range all {
		switch {
		case l.err != nil:
			errs = append(errs, fmt.Errorf("sweep: %w", l.err))
		case l.state != nil:
			out = append(out, l.Swept)
		}
	}
	return out, errors.Join(errs...)
}

// sweepEntry is a state file, and what came of it.
type sweepEntry struct {
	Swept
	path  string
	state *stateFile // nil: it is not of an earlier boot, or nothing can be learnt from it
	err   error
}

func (l *sweepEntry) read(incarnation uint64, log *slog.Logger) error {
	n, err := readStateFile(l.path)
	switch {
	case errors.Is(err, os.ErrNotExist): // the guardian came to its end itself
		return nil
	case errors.Is(err, errInvalidStateFile):
		log.Error("state file cannot be read, put aside", "err", err)
		return os.Rename(l.path, l.path+".broken")
	case err != nil:
		return err
	case n.Incarnation == incarnation:
		return nil
	}
	l.state, l.Swept = n, Swept{Legion: n.Legion, Epoch: n.Epoch, Boot: n.Incarnation}
	return nil
}

// killGroup ends what the guardians of a group have left running, and gives those whose work is still to be undone.
func killGroup(ctx context.Context, group []*sweepEntry, log *slog.Logger) []*sweepEntry {
	var wg sync.WaitGroup
	for _, l := range group {
		wg.Go(func() { l.err = l.killProcesses(ctx, log.With("legion", l.Legion, "epoch", l.Epoch)) })
	}
	wg.Wait()
	return slices.DeleteFunc(group, func(l *sweepEntry) bool { return l.err != nil || l.Undone })
}

func (l *sweepEntry) killProcesses(ctx context.Context, log *slog.Logger) error {
	n := l.state
	if n.KernelBootID == kernelBootID() {
		r := proc.Tree{PID: n.PID, StartTime: n.StartTime, Cgroup: n.Cgroup, Token: n.Token}
		if err := r.AwaitGuardian(ctx, l.path, n.ShutdownTimeout+sweepMargin, log); err != nil {
			return err
		}
		if err := r.KillUntilEmpty(ctx, log); err != nil {
			return err
		}
		n.Cgroup.Remove() //nolint:errcheck // empty, and in nobody's way
	}
	_, err := os.Stat(l.path)
	l.Undone = errors.Is(err, os.ErrNotExist) // the guardian came to its end itself, and undid what there was
	return nil
}

// groupByUnlordHooks puts those together that have the same unlord hooks to run.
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

// cleanUpGroup runs the unlord hooks of a group once, for its newest epoch. There is one machine to undo them on: what takes an
// address away would fail for all the others, and their files would stay for ever.
func cleanUpGroup(ctx context.Context, group []*sweepEntry, opt startOptions, log *slog.Logger) {
	if len(group) == 0 {
		return
	}
	newest := slices.MaxFunc(group, func(a, b *sweepEntry) int { return cmp.Compare(a.Epoch, b.Epoch) })
	if newest.err = ctx.Err(); newest.err != nil {
		return
	}
	cleanedUp := newest.runUnlordHooks(opt, log)
	for _, l := range group {
		l.Undone = cleanedUp
		log.Info("swept what an earlier life left", "legion", l.Legion, "epoch", l.Epoch, "undone", cleanedUp)
		if !cleanedUp {
			continue
		}
		if err := os.Remove(l.path); err != nil && !errors.Is(err, os.ErrNotExist) {
			l.err = err
		}
	}
}

func (l *sweepEntry) runUnlordHooks(opt startOptions, log *slog.Logger) bool {
	n := l.state
	if len(n.UnlordHooks) > 0 {
		c := Charge{
			Legion: n.Legion, Epoch: n.Epoch, Node: n.Node, Boot: n.Incarnation,
			UnlordHooks: n.UnlordHooks, HookTimeout: n.HookTimeout, Forever: true,
		}
		opt.stateFile = l.path
		return runUnlordHooks(c, c.Since, opt, log.With("legion", n.Legion, "epoch", n.Epoch))
	}
	return true
}
