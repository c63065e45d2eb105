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

	"github.com/cohortd/cohort/daemons/internal/protocol"
)

// nodeDeathGrace is what daemons of no legion get when the node dies: nobody waits for their lease.
const nodeDeathGrace = 2 * time.Second

// Supervisor runs the daemons that belong to no legion, each under a guardian of its own.
type Supervisor struct {
	daemons     []Daemon
	node        string
	incarnation uint64
	stateDir    string
	binary      string
	log         *slog.Logger

	restartWrapper func(ctx context.Context, d Daemon, stop func()) error // see Turns
	onRequiredExit func(Status)                                           // see Lost

	upgraded     bool        // an earlier program of this node has run
	adopted      []*Guardian // by it; Run takes them
	detachOnExit atomic.Bool // the end of Run leaves all as it is

	stopping atomic.Bool // see Stopping

	restartMu sync.Mutex // held while daemons are exchanged

	mu        sync.Mutex
	guardians []*Guardian // by daemon; nil before its first start
	outdated  []int       // daemons whose guardian runs them as they were in an earlier ini
	handoffs  []*Handoff
}

// NewSupervisor prepares to run those of the daemons that have no legion. stateDir is where Sweep will look; self is the
// binary, empty for this one.
func NewSupervisor(daemons []Daemon, node string, incarnation uint64, stateDir, binary string, log *slog.Logger) *Supervisor {
	s := &Supervisor{node: node, incarnation: incarnation, stateDir: stateDir, binary: binary, log: log}
	s.restartWrapper = func(_ context.Context, _ Daemon, stop func()) error { stop(); return nil }
	for _, d := range daemons {
		if d.Legion == "" {
			s.daemons = append(s.daemons, d)
		}
	}
	s.guardians = make([]*Guardian, len(s.daemons))
	return s
}

// Adopt gives Run guardians that an earlier program of this process has left. Daemons that still are as the guardian
// runs them go on; those of a group that are in the ini, but not as they run, are exchanged one after the other. Other
// guardians are stopped, before anything else is started. What cannot be started then is tried again, and does not end Run.
func (s *Supervisor) Adopt(guardians []*Guardian) { s.upgraded, s.adopted = true, guardians }

// Keep makes the end of Run leave all daemons running, for another program to adopt: Handoffs are what it needs.
func (s *Supervisor) Keep() { s.detachOnExit.Store(true) }

// Handoffs are there once Run has ended after Keep.
func (s *Supervisor) Handoffs() []*Handoff {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.handoffs
}

// Run keeps the daemons running until ctx ends, then stops them all at once and returns when they are gone, unless they
// are to be kept.
func (s *Supervisor) Run(ctx context.Context, ready func()) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var wg sync.WaitGroup
	if s.assignAdopted() {
		ready() // the gateway need not wait for what is being stopped
	}
	s.stopUnassigned()
	for i := range s.daemons {
		g, err := s.ensureGuardian(i)
		if err != nil && s.upgraded {
			s.log.Error("guardian cannot be started", "daemon", s.daemons[i].Name, "err", err)
		} else if err != nil {
			cancel()
			wg.Wait()
			return fmt.Errorf("daemon %s: %w", s.daemons[i].Name, err)
		}
		wg.Go(func() { s.supervise(ctx, i, g) })
	}
	ready()
	wg.Go(func() { s.restartOutdated(ctx) })
	<-ctx.Done() // also where a new ini has no daemons left
	wg.Wait()
	return nil
}

// assignAdopted sorts what was adopted. It says whether some of that has to be stopped first.
func (s *Supervisor) assignAdopted() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.adopted = slices.DeleteFunc(s.adopted, func(g *Guardian) bool {
		i := slices.IndexFunc(s.daemons, func(d Daemon) bool { return g.Runs(s.specFor(d)) })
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
		s.outdated = append(s.outdated, i)
		return true
	})
	return len(s.adopted) > 0
}

// Stopping says whether daemons of an earlier ini are still being stopped, which the end of Run waits for.
func (s *Supervisor) Stopping() bool { return s.stopping.Load() }

// stopUnassigned ends what is not in the ini any more, or not as it was.
func (s *Supervisor) stopUnassigned() {
	s.stopping.Store(true)
	defer s.stopping.Store(false)
	for _, g := range s.adopted {
		s.log.Info("daemon is not to run any more as it did, stopping it", "daemon", g.Status()[0].Name)
		g.Stop(0)
	}
	for _, g := range s.adopted {
		<-g.Down()
	}
	s.adopted = nil
}

// ensureGuardian is the one that was adopted for a daemon, or a new one.
func (s *Supervisor) ensureGuardian(i int) (*Guardian, error) {
	s.mu.Lock()
	g := s.guardians[i]
	s.mu.Unlock()
	if g != nil {
		return g, nil
	}
	return s.start(i)
}

// detach hands a guardian on; false when it ends already.
func (s *Supervisor) detach(g *Guardian) bool {
	h, err := g.Leave()
	if err != nil {
		s.log.Warn("daemon not kept", "err", err)
		return false
	}
	s.mu.Lock()
	s.handoffs = append(s.handoffs, h)
	s.mu.Unlock()
	return true
}

// supervise starts the guardian again when it was lost, or could not be started: then it is nil.
func (s *Supervisor) supervise(ctx context.Context, i int, g *Guardian) {
	for failures := 0; ; failures++ {
		if g != nil {
			startedAt := time.Now()
			if s.awaitGuardian(ctx, i, g); ctx.Err() != nil {
				return
			}
			s.checkRequired(i, g)
			if time.Since(startedAt) >= protocol.StableUptime {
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
			s.log.Error("guardian cannot be started", "daemon", s.daemons[i].Name, "err", err)
		}
	}
}

// awaitGuardian returns when a guardian is gone, or handed on. At the end of ctx it is either.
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

// watchStatus returns when the guardian ends, or ctx.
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

// Lost has lost called when a vital daemon has ended by itself. Call it before Run.
func (s *Supervisor) Lost(callback func(Status)) { s.onRequiredExit = callback }

func (s *Supervisor) checkRequired(i int, g *Guardian) {
	if !s.daemons[i].Vital || s.onRequiredExit == nil {
		return
	}
	if status := g.Status()[0]; status.State == Backoff || status.State == Failed || status.Restarts > g.restartsAtAdoption {
		s.onRequiredExit(status)
	}
}

func (s *Supervisor) specFor(d Daemon) Charge {
	return Charge{
		Node: s.node, Boot: s.incarnation, Daemons: []Daemon{d}, Forever: true, StateDir: s.stateDir,
		Timing: Timing{Grace: nodeDeathGrace, StopGrace: d.StopGrace},
	}
}

func (s *Supervisor) start(i int) (*Guardian, error) {
	g, err := Start(s.specFor(s.daemons[i]), s.binary, s.log)
	if err != nil {
		return nil, err
	}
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
		g.Stop(s.daemons[i].StopGrace)
	}
}

// Status is where each daemon stands.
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

// Guardians are the handles, in the order of the daemons, without those that could not be started yet.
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
