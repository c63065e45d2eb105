package daemons

import (
	"context"
	"fmt"
	"slices"
)

// Turns has turn stand around the exchange of each daemon of a group: stop returns when the old process is gone, and a new
// one is started by itself. turn returns when that does its work; after an error the rest of the group stays as it is. Call
// it before Run.
func (s *Supervisor) Turns(wrapper func(ctx context.Context, d Daemon, stop func()) error) {
	s.restartWrapper = wrapper
}

// Exchange puts a new process in the place of each one of a group, one after the other.
func (s *Supervisor) Exchange(ctx context.Context, group string) error {
	var indexes []int
	for i, d := range s.daemons {
		if d.Group == group {
			indexes = append(indexes, i)
		}
	}
	return s.restartInOrder(ctx, indexes)
}

func (s *Supervisor) restartInOrder(ctx context.Context, indexes []int) error {
	s.restartMu.Lock()
	defer s.restartMu.Unlock()
	for n, i := range indexes {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err := s.restartWrapper(ctx, s.daemons[i], func() { s.stopForRestart(i) }); err != nil {
			return fmt.Errorf("%s was exchanged, and %d more are not: %w", s.daemons[i].Name, len(indexes)-n-1, err)
		}
	}
	return nil
}

// stopForRestart ends a daemon as it runs now. Who keeps it starts it again, as the ini has it; the next program does where this one has
// just handed it on.
func (s *Supervisor) stopForRestart(i int) {
	s.mu.Lock()
	g := s.guardians[i]
	s.mu.Unlock()
	if g != nil {
		g.Stop(0)
		select {
		case <-g.Down():
		case <-g.handoff.detached:
		}
	}
}

// restartOutdated exchanges what an earlier program has left running as it was in its ini.
func (s *Supervisor) restartOutdated(ctx context.Context) {
	for len(s.outdated) > 0 {
		group := s.daemons[s.outdated[0]].Group
		var batch []int
		s.outdated = slices.DeleteFunc(s.outdated, func(i int) bool {
			if s.daemons[i].Group != group {
				return false
			}
			batch = append(batch, i)
			return true
		})
		if err := s.restartInOrder(ctx, batch); err != nil && ctx.Err() == nil {
			s.log.Error("an application does not run as the ini has it now", "app", group, "err", err)
		}
	}
}
