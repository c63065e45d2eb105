package daemons

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
)

// nodeDeathGrace is the time from the stop signal to SIGKILL for daemons without a legion when the node dies. It can be
// generous because no other node is waiting for a lease.
const nodeDeathGrace = 2 * time.Second

// Supervisor runs the daemons that belong to no legion, each under its own guardian, and replaces guardians that die.
type Supervisor struct {
	daemons     []Daemon
	node        string
	incarnation uint64
	stateDir    string
	binary      string
	log         *slog.Logger

	restartWrapper func(ctx context.Context, d Daemon, stop func()) error // see SetRestartWrapper
	onRequiredExit func(Status)                                           // see OnRequiredExit
	onOutput       OutputFunc                                             // see OnOutput
	onKill         KillFunc                                               // see OnKill
	inherited      func(Daemon) string                                    // see SetInherited

	upgraded     bool        // this binary took over from a previous one
	adopted      []*Guardian // guardians of the previous binary, consumed by Run
	detachOnExit atomic.Bool // see PrepareHandoff

	stopping atomic.Int32 // see Stopping

	groupLocks map[string]*sync.Mutex // by Daemon.Group; held during its rolling restart
	requested  chan struct{}          // signals a new entry in outdated

	mu        sync.Mutex
	guardians []*Guardian // indexed like daemons; nil before the first start
	outdated  []bool      // likewise; the daemon awaits a restart, on request or because its configuration has changed
	replaced  []bool      // likewise; the guardian was stopped for a restart, so its exit is no failure
	handoffs  []*Handoff
}

// NewSupervisor returns a Supervisor for those daemons that have no legion. stateDir is the directory of the state
// files that Sweep reads. binary is the executable to run as the guardian; empty means the current one.
func NewSupervisor(daemons []Daemon, node string, incarnation uint64, stateDir, binary string, log *slog.Logger) *Supervisor {
	s := &Supervisor{node: node, incarnation: incarnation, stateDir: stateDir, binary: binary, log: log}
	s.restartWrapper = func(_ context.Context, _ Daemon, stop func()) error { stop(); return nil }
	s.inherited = func(Daemon) string { return "" }
	s.groupLocks = map[string]*sync.Mutex{}
	for _, d := range daemons {
		if d.Legion == "" {
			s.daemons = append(s.daemons, d)
			s.groupLocks[d.Group] = new(sync.Mutex)
		}
	}

	s.guardians = make([]*Guardian, len(s.daemons))
	s.outdated = make([]bool, len(s.daemons))
	s.replaced = make([]bool, len(s.daemons))
	s.requested = make(chan struct{}, 1)
	return s
}

// SetInherited sets the function that returns Spec.Inherited for a daemon. Call it before Adopt and Run.
func (s *Supervisor) SetInherited(digest func(Daemon) string) { s.inherited = digest }

// Adopt passes in the guardians that the previous binary detached. Call it before Run.
//
// Daemons with an unchanged configuration keep running. Changed daemons that belong to a group get a rolling restart.
// All other guardians are stopped before anything new is started. After Adopt, a daemon that fails to start is retried
// instead of failing Run.
//
// Adopt returns the names of the daemons that were changed or removed in the configuration.
func (s *Supervisor) Adopt(guardians []*Guardian) (changed []string) {
	s.upgraded = true
	s.adopted = guardians
	for _, g := range guardians {
		if !slices.ContainsFunc(s.daemons, func(d Daemon) bool { return g.MatchesSpec(s.specFor(d)) }) {
			changed = append(changed, g.Status()[0].Name)
		}
	}
	return changed
}

// PrepareHandoff makes Run detach the guardians instead of stopping them when its context is canceled, so that the new
// binary can adopt them. See Handoffs.
func (s *Supervisor) PrepareHandoff() { s.detachOnExit.Store(true) }

// Handoffs returns the detached guardians. The list is complete once Run has returned after PrepareHandoff.
func (s *Supervisor) Handoffs() []*Handoff {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.handoffs
}

// Run keeps the daemons running until ctx is canceled. It then stops them concurrently and waits for them to exit,
// unless PrepareHandoff was called. It may call ready more than once.
func (s *Supervisor) Run(ctx context.Context, ready func()) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var wg sync.WaitGroup
	if s.assignAdopted() {
		ready() // the gateway need not wait for removed daemons to stop
	}

	s.stopUnassigned()
	for i := range s.daemons {
		g, err := s.ensureGuardian(i)
		if err != nil && s.upgraded {
			s.log.Error("failed to start guardian", "daemon", s.daemons[i].Name, "err", err)
		} else if err != nil {
			cancel()
			wg.Wait()
			return fmt.Errorf("daemon %s: %w", s.daemons[i].Name, err)
		}
		wg.Go(func() { s.supervise(ctx, i, g) })
	}

	ready()
	wg.Go(func() { s.restartOutdated(ctx) })
	<-ctx.Done() // block even if the configuration has no daemons
	wg.Wait()
	return nil
}

// assignAdopted matches the adopted guardians to the configured daemons. It reports whether any are left over and must
// be stopped.
func (s *Supervisor) assignAdopted() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.adopted = slices.DeleteFunc(s.adopted, func(g *Guardian) bool {
		i := slices.IndexFunc(s.daemons, func(d Daemon) bool { return g.MatchesSpec(s.specFor(d)) })
		if i < 0 || s.guardians[i] != nil {
			return false
		}
		s.guardians[i] = g
		return true
	})

	s.adopted = slices.DeleteFunc(s.adopted, func(g *Guardian) bool {
		name := g.Status()[0].Name
		i := slices.IndexFunc(s.daemons, func(d Daemon) bool { return d.Group != "" && d.Name == name })
		if i < 0 || s.guardians[i] != nil {
			return false
		}
		s.guardians[i] = g
		s.outdated[i] = true
		return true
	})
	return len(s.adopted) > 0
}

// Stopping reports whether daemons are being stopped for a restart, or because the configuration has changed. Run cannot
// return until they have exited.
func (s *Supervisor) Stopping() bool { return s.stopping.Load() > 0 }

// stopUnassigned stops the adopted daemons that were removed from the configuration or changed, and waits for them.
func (s *Supervisor) stopUnassigned() {
	s.stopping.Add(1)
	defer s.stopping.Add(-1)
	for _, g := range s.adopted {
		s.log.Info("daemon was changed or removed in the configuration; stopping it", "daemon", g.Status()[0].Name)
		g.Stop(0)
	}
	for _, g := range s.adopted {
		<-g.Down()
	}
	s.adopted = nil
}

// ensureGuardian returns the adopted guardian of daemon i, or starts a new one.
func (s *Supervisor) ensureGuardian(i int) (*Guardian, error) {
	s.mu.Lock()
	g := s.guardians[i]
	s.mu.Unlock()
	if g != nil {
		return g, nil
	}
	return s.start(i)
}

// detach detaches g and records its handoff. It returns false if g is already shutting down.
func (s *Supervisor) detach(g *Guardian) bool {
	h, err := g.Detach()
	if err != nil {
		s.log.Warn("cannot keep daemon running across the upgrade", "err", err)
		return false
	}
	s.mu.Lock()
	s.handoffs = append(s.handoffs, h)
	s.mu.Unlock()
	return true
}

// supervise keeps a guardian running for daemon i until ctx is canceled, and replaces it with backoff when it exits. g
// is nil if the first start failed.
func (s *Supervisor) supervise(ctx context.Context, i int, g *Guardian) {
	for failures := 0; ; failures++ {
		if g != nil {
			startedAt := time.Now()
			s.awaitGuardian(ctx, i, g)
			if ctx.Err() != nil {
				return
			}
			s.checkRequired(i, g)
			if g.exitExpected.Load() {
				return
			}

			s.mu.Lock()
			replaced := s.replaced[i]
			s.mu.Unlock()
			if replaced || time.Since(startedAt) >= protocol.StableUptime {
				failures = 0
			}
		}

		select {
		case <-ctx.Done():
			return
		case <-time.After(protocol.RestartDelay(failures, rand.Float64())):
		}

		var err error
		if g, err = s.start(i); err != nil {
			s.log.Error("failed to start guardian", "daemon", s.daemons[i].Name, "err", err)
		}
	}
}

// awaitGuardian waits until g is down. If ctx is canceled first, it detaches g, or stops it and waits.
func (s *Supervisor) awaitGuardian(ctx context.Context, i int, g *Guardian) {
	s.watchStatus(ctx, i, g)
	if ctx.Err() != nil {
		if s.detachOnExit.Load() && s.detach(g) {
			return
		}
		s.stop(i)
	}
	<-g.Down()
}

// watchStatus checks each status change of g for the exit of a required daemon, until g begins to shut down or ctx is
// canceled.
func (s *Supervisor) watchStatus(ctx context.Context, i int, g *Guardian) {
	for {
		changed := g.Changed()
		s.checkRequired(i, g)
		select {
		case <-ctx.Done():
			return
		case <-g.Ended():
			return
		case <-changed:
		}
	}
}

// ExpectExit makes the next exit of the daemon that owns process pid a planned stop: it is no failure, and the daemon is
// never started again. It sends no signal, and does nothing if pid belongs to no daemon of the Supervisor.
func (s *Supervisor) ExpectExit(pid int) {
	p, err := proc.Stat(pid)
	if err != nil {
		return
	}

	for _, g := range s.Guardians() {
		if proc.IsDescendant(p, g.PID()) {
			g.exitExpected.Store(true)
			g.send(protocol.Message{Kind: protocol.KindStopOnExit})
		}
	}
}

// OnKill calls [Guardian.OnKill] on the guardians that the Supervisor starts. Call it before Run.
func (s *Supervisor) OnKill(f KillFunc) { s.onKill = f }

// OnRequiredExit sets the function that is called when a required daemon exits unexpectedly. Call it before Run.
func (s *Supervisor) OnRequiredExit(callback func(Status)) { s.onRequiredExit = callback }

func (s *Supervisor) checkRequired(i int, g *Guardian) {
	if !s.daemons[i].Required || s.onRequiredExit == nil {
		return
	}
	if status := g.Status()[0]; status.State == Backoff || status.State == Failed || status.Restarts > g.restartsAtAdoption {
		s.onRequiredExit(status)
	}
}

func (s *Supervisor) specFor(d Daemon) Spec {
	return Spec{
		Node: s.node, Incarnation: s.incarnation, Daemons: []Daemon{d}, Forever: true, StateDir: s.stateDir,
		Timing: Timing{Grace: nodeDeathGrace, StopGrace: d.PlannedGrace()}, Inherited: s.inherited(d),
	}
}

func (s *Supervisor) start(i int) (*Guardian, error) {
	s.mu.Lock()
	s.outdated[i] = false
	s.replaced[i] = false
	s.mu.Unlock()
	g, err := Start(s.specFor(s.daemons[i]), s.binary, s.log)
	if err != nil {
		return nil, err
	}

	g.OnOutput(s.onOutput)
	g.OnKill(s.onKill)
	s.mu.Lock()
	s.guardians[i] = g
	s.mu.Unlock()
	return g, nil
}

func (s *Supervisor) stop(i int) {
	s.mu.Lock()
	g := s.guardians[i]
	s.mu.Unlock()
	if g != nil {
		g.Stop(s.daemons[i].PlannedGrace())
	}
}

// Status returns the status of each daemon that has a guardian.
func (s *Supervisor) Status() []Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []Status
	for _, g := range s.guardians {
		if g != nil {
			out = append(out, g.Status()...)
		}
	}
	return out
}

// Guardians returns the current guardians in configuration order, omitting daemons that have not been started yet.
func (s *Supervisor) Guardians() []*Guardian {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []*Guardian
	for _, g := range s.guardians {
		if g != nil {
			out = append(out, g)
		}
	}
	return out
}
