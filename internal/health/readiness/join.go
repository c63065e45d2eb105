package readiness

import (
	"context"
	"slices"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

const (
	joinPoll    = 50 * time.Millisecond
	syncTimeout = time.Second // of one attempt
)

// Limits is the part of the rate limiter that a joining client waits for.
type Limits interface {
	// Sync waits until the node can make exact decisions, or until ctx is done.
	Sync(ctx context.Context) error
	// UsesLocalShare reports whether the node has lost the quorum, and decides with its share of each rate.
	UsesLocalShare() bool
}

// RequireJoin makes Fault report a fault until RunJoin has seen the node join, and has called onJoin. It must be called
// before RunJoin.
func (m *Monitor) RequireJoin(limits Limits, onJoin func()) {
	m.limits = limits
	m.onJoin = onJoin
	m.joining.Store(true)
}

// Joining reports whether the node has yet to join; see RequireJoin.
func (m *Monitor) Joining() bool { return m.joining.Load() }

// RunJoin watches the node join both raft groups. It calls ready at once, and returns when ctx is done.
//
// A member that restarts without a quorum counts as joined too. It is as useful as the other members, so its readiness
// depends on its limits, as theirs does.
func (m *Monitor) RunJoin(ctx context.Context, ready func()) error {
	ready()
	for m.Joining() && clock.Sleep(ctx, joinPoll) {
		if m.limits.UsesLocalShare() || m.hasCaughtUp(ctx) {
			m.onJoin()
			m.joining.Store(false)
		}
	}
	<-ctx.Done()
	return nil
}

// hasCaughtUp reports whether the node is a member of every group, and its replicas are current.
func (m *Monitor) hasCaughtUp(ctx context.Context) bool {
	for _, r := range m.replicas {
		s := r.Signals()
		isMember := slices.Contains(s.Nonvoters, m.self) || slices.Contains(s.Voters, m.self)
		if !isMember || s.Leader == "" || s.Applied < s.Committed {
			return false
		}
	}

	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	return m.limits.Sync(ctx) == nil
}
