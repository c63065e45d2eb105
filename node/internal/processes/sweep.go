package processes

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/host"
)

// processStuck means that a daemon, hook, job or check has not ended after SIGKILL.
var processStuck = host.DefineProblem("process-stuck", host.Advisory)

// Problems reports the killed processes that this node or one of its guardians is waiting for.
func (m *Manager) Problems() []host.Problem {
	names := daemons.StuckProcesses(m.stateDir())
	if len(names) == 0 {
		return nil
	}

	const maxNamed = 10
	if len(names) > maxNamed {
		names = append(names[:maxNamed], "and more")
	}
	return []host.Problem{{
		Kind:   processStuck,
		Cause:  fmt.Sprintf("on %s, SIGKILL has not ended %s within %v", m.cfg.Node, strings.Join(names, ", "), daemons.StuckAfter),
		Remedy: "restore the file system or device that the process waits for, or end the wait with `umount -f`",
	}}
}

// Sweep kills the processes left by the previous run and runs their pending unlord hooks. It becomes ready only
// afterwards, so no legion, daemon or job of this run starts earlier. The exception is a process that survives SIGKILL:
// only its own legion waits for it.
func (m *Manager) Sweep(ctx context.Context, ready func()) error {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { daemons.ReapChildren(ctx, m.orphanPIDs) })

	sweeper, err := daemons.StartSweep(ctx, m.stateDir(), m.incarnation, m.deps.Binary, m.deps.Log)
	if err != nil {
		return fmt.Errorf("clean up after previous run: %w", err)
	}
	wg.Go(sweeper.Wait)
	m.sweeper.Store(sweeper)

	sweeper.WaitUnlessStuck()
	early, err := sweeper.Results()
	if err != nil {
		return fmt.Errorf("clean up after previous run: %w", err)
	}
	m.logSwept(early)
	ready()

	sweeper.Wait()
	all, err := sweeper.Results()
	if err != nil && ctx.Err() == nil { // after a shutdown, the next run continues from the state files
		return fmt.Errorf("clean up after previous run: %w", err)
	}
	m.logSwept(slices.DeleteFunc(all, func(s daemons.SweptEpoch) bool { return slices.Contains(early, s) }))

	<-ctx.Done()
	return nil
}

func (m *Manager) logSwept(swept []daemons.SweptEpoch) {
	for _, s := range swept {
		log := m.deps.Log.With("legion", s.Legion, "epoch", s.Epoch)
		if s.Undone {
			log.Info("cleaned up processes of previous run")
		} else {
			log.Error("unlord hook of previous run failed; effects of the lord hooks may remain", "reason", s.Failure)
		}
	}
}

// sweeping reports whether the sweep has yet to finish with the named legion.
func (m *Manager) sweeping(legion string) bool {
	sweeper := m.sweeper.Load()
	return sweeper != nil && sweeper.Pending(legion)
}

// sweptFailure returns the latest epoch of the named legion whose lord hooks the sweep could not undo, if any.
func (m *Manager) sweptFailure(legion string) (latest lord.UnlordResult) {
	sweeper := m.sweeper.Load()
	if sweeper == nil {
		return latest
	}

	swept, _ := sweeper.Results() // Sweep returns the error
	for _, s := range swept {
		if s.Legion == legion && !s.Undone && s.Epoch > latest.Epoch {
			latest = lord.UnlordResult{Epoch: s.Epoch, Failure: cmp.Or(s.Failure, "the unlord hooks could not be run")}
		}
	}
	return latest
}
