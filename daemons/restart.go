package daemons

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cohortd/cohort/daemons/internal/protocol"
)

var (
	// ErrUnknownDaemon means that no daemon of that name runs under the guardian or supervisor.
	ErrUnknownDaemon = errors.New("daemons: no such daemon")
	// ErrRestartUnsupported means that the guardian was adopted from a binary that cannot restart a single daemon.
	ErrRestartUnsupported = errors.New("daemons: the legion's guardian was started by an older cohort version that cannot restart a daemon; run `cohort step-down` to start a new one")
)

// SupportsRestart reports whether the guardian can restart a single daemon. One that an older binary started may not.
func (g *Guardian) SupportsRestart() bool { return g.supportsRestart }

// Restart asks the guardian to stop the named daemon gracefully and to start it again once its processes have exited.
// A daemon in Backoff starts immediately. The epoch and the other daemons are unaffected. Restart does not wait:
// Status.Restarts increases when the new process has started.
func (g *Guardian) Restart(name string) error {
	i := slices.IndexFunc(g.spec.Daemons, func(d Daemon) bool { return d.Name == name })
	switch {
	case i < 0:
		return ErrUnknownDaemon
	case !g.supportsRestart:
		return ErrRestartUnsupported
	}
	g.send(protocol.Message{Kind: protocol.KindRestart, DaemonIndex: i})
	return nil
}

// Restart restarts the named daemon without waiting for it. It replaces the guardian if that cannot restart a daemon,
// or if the daemon is required, because a restart under the same guardian would count as its exit.
func (s *Supervisor) Restart(name string) error {
	i := slices.IndexFunc(s.daemons, func(d Daemon) bool { return d.Name == name })
	if i < 0 {
		return ErrUnknownDaemon
	}
	s.mu.Lock()
	g := s.guardians[i]
	s.mu.Unlock()
	if g != nil && (s.daemons[i].Required || g.Restart(name) != nil) {
		g.Stop(0)
	}
	return nil
}

// SetRestartWrapper sets a function that is called for each daemon of a rolling restart. wrapper must call stop, which
// returns once the old process has exited; the Supervisor then starts a new one. wrapper should return when the new
// process is ready. If it returns an error, the rest of the group is not restarted. Call SetRestartWrapper before Run.
func (s *Supervisor) SetRestartWrapper(wrapper func(ctx context.Context, d Daemon, stop func()) error) {
	s.restartWrapper = wrapper
}

// RollingRestart restarts the daemons of a group one at a time. Concurrent rolling restarts are serialized.
func (s *Supervisor) RollingRestart(ctx context.Context, group string) error {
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
			return fmt.Errorf("rolling restart failed at %s, leaving %d more not restarted: %w", s.daemons[i].Name, len(indexes)-n-1, err)
		}
	}
	return nil
}

// stopForRestart stops the current guardian of daemon i and waits for it. supervise then starts the daemon with the
// current configuration. If the guardian was just detached for an upgrade, the new binary does that instead.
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

// restartOutdated does a rolling restart, group by group, of the adopted daemons whose configuration has changed.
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
			s.log.Error("failed to restart application with the new configuration", "app", group, "err", err)
		}
	}
}
