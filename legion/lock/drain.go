package lock

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// drainWait is the time that a drain gives the holders to finish. The JSON form is part of the upgrade handoff.
type drainWait struct {
	Since clock.Reading `json:"since"`
	For   time.Duration `json:"for"`
}

// PrepareDrain sets how long the local holders may run before a drain stops them. Call it before Draining becomes true.
// It replaces the wait of an earlier drain.
func (s *Service) PrepareDrain(wait time.Duration) {
	now := s.Clock.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.drainWait = drainWait{Since: now, For: wait}
	clear(s.drained)
	clear(s.exits)
}

// StopHoldersOnShutdown stops the local holders when ctx is done, unless the node is upgrading. It then waits for
// [Service.Run], which must have been started, and which returns once no holder remains.
func (s *Service) StopHoldersOnShutdown(ctx context.Context, ready func()) error {
	ready()
	<-ctx.Done()
	if s.Upgrading() {
		return nil
	}

	s.stopping.Store(true)
	s.wakeUp()
	for _, l := range s.localLocks() {
		if s.hasClient(l) {
			s.Log.Info("shutdown waits for a lock holder", "lock", l.Legion, "pid", l.Run.PID, "stop_grace", l.Timing.StopGrace)
		}
	}

	<-s.stopped
	return nil
}

// draining reports whether the clients of this node must not get a lock.
func (s *Service) draining() bool { return s.stopping.Load() || s.Draining() }

// stopsHolder reports whether a drain or shutdown must now stop the holder of l, and records it if so. s.mu must be held.
func (s *Service) stopsHolder(now clock.Reading, l lord.Lock) bool {
	waiting := s.drainWait.For > 0 && now.MinSince(s.drainWait.Since) < s.drainWait.For
	shutdown := s.stopping.Load()
	stops := shutdown || (s.Draining() && !waiting)
	if !stops || !s.hasClient(l) || l.Phase == lord.Offered {
		return stops
	}

	s.drained[l.Legion] = l
	if shutdown && s.announced[l.Legion] != l.Epoch {
		s.announced[l.Legion] = l.Epoch
		s.BeforeShutdownStop(int(l.Run.PID))
	}
	return true
}

// noteDrainedExit keeps the exit of a holder that the drain has stopped. The next holder may replace the replicated record
// before the drain ends.
func (s *Service) noteDrainedExit(req api.ReleaseLockRequest, exit lord.ExitReport) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if l := s.drained[req.Name]; l.HeldBy(s.host.ID(), req.Client, req.Epoch) {
		s.exits[req.Name] = lord.LockExit{ExitReport: exit, Node: l.Holder, Epoch: l.Epoch}
	}
}

// DrainResult returns the holders that were stopped since PrepareDrain, and the locks that this node keeps for --min-hold.
func (s *Service) DrainResult() (stopped, holds []api.Lock) {
	s.mu.Lock()
	drained := maps.Clone(s.drained)
	exits := maps.Clone(s.exits)
	s.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(drained)) {
		l := s.describe(name, drained[name])
		if exit, ok := exits[name]; ok {
			l.LastExit = s.describeExit(exit)
		}
		stopped = append(stopped, l)
	}

	for _, l := range s.localLocks() {
		if l.InHold() {
			holds = append(holds, s.describe(l.Legion, l))
		}
	}
	return stopped, holds
}

// localLocks returns the locks that are granted to this node, sorted by name.
func (s *Service) localLocks() (locks []lord.Lock) {
	for _, l := range s.Leases.Locks().Locks {
		if l.Phase != lord.Vacant && l.Holder == s.host.ID() {
			locks = append(locks, l)
		}
	}
	slices.SortFunc(locks, func(a, b lord.Lock) int { return cmp.Compare(a.Legion, b.Legion) })
	return locks
}

// WaitUntilReleased waits until no client of this node holds a lock. It is meant for a drain, which stops them, and fails
// if the drain is canceled.
func (s *Service) WaitUntilReleased(ctx context.Context) error {
	for {
		locks := s.localLocks()
		i := slices.IndexFunc(locks, s.hasClient)
		switch {
		case i < 0:
			return nil
		case !s.draining():
			return api.Errorf(api.Conflict, "the drain was canceled while lock %s was held", locks[i].Legion)
		case !clock.Sleep(ctx, checkInterval):
			return api.Errorf(api.Failed, "lock %s was not released in time", locks[i].Legion)
		}
	}
}
