package lock

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/history"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

const (
	checkInterval = 100 * time.Millisecond // maximum time between two reconcile calls while there are locks (R27)
	commitTimeout = 2 * time.Second
	commitRetry   = 100 * time.Millisecond // minimum time until a command is sent again

	// scanPause is the pause after a reconcile, for each lock and waiter in it. A reconcile scans them all, so this bounds its
	// share of a processor, and the rate of acquisitions. Renewals and releases do not depend on it.
	scanPause = 50 * time.Microsecond

	// firstHoldSeq is above the sequence numbers of any client. The node's own renewals add the elapsed time to it, so
	// that they also increase across a reload.
	firstHoldSeq = 1 << 48
)

// Group is the control group.
type Group interface {
	Do(ctx context.Context, cmd []byte) (op.Result, error)
	DoVia(ctx context.Context, via string, cmd []byte) (op.Result, error)
	Read(ctx context.Context, cmd []byte, linearizable bool) (op.Result, error)
	Leader() string
	Disk() cachefsm.DiskSignals
	Leading() (term uint64, ok bool)
	Applied() <-chan struct{}
}

// Service is the node's side of locks. It relays the requests of local clients to the control group, and keeps their
// places in the replicated queues. On the control leader, it also offers and expires locks. Set the exported fields,
// and then call Register.
type Service struct {
	Group       Group
	Leases      *lord.StateMachine
	Clock       clock.Clock
	RaftTimeout time.Duration // of the control group; 0 for the default
	MaxLease    time.Duration // lock-max-lease; 0 for the default lease
	Log         *slog.Logger
	Draining    func() bool
	Upgrading   func() bool // the node is stopping for an upgrade or reload, which keeps locks and waiters
	Required    []string    // the locks that must always have a running holder

	GrantsSuspended func() bool // this node must not offer a lock

	// BeforeShutdownStop receives the process ID of each holder before a shutdown stops it. It must not block or call the Service.
	BeforeShutdownStop func(pid int)

	host     *host.Host
	wake     chan struct{}
	stopping atomic.Bool   // the node is shutting down
	stopped  chan struct{} // closed when Run returns
	wg       sync.WaitGroup

	mu        sync.Mutex
	stats     Stats
	granter   *Granter
	queue     *LocalQueue
	holds     map[string]*minHold // by lock
	proposing map[proposalKey]bool
	drainWait drainWait
	drained   map[string]lord.Lock     // the holders that the current drain has stopped
	exits     map[string]lord.LockExit // how those holders ended
	announced map[string]uint64        // by lock, the epoch for which BeforeShutdownStop was called
	activity  map[string]activity      // by required lock
}

// Stats counts what the service has done.
type Stats struct {
	Acquired           uint64 // by clients of this node
	Rejected           uint64 // requests beyond the capacity for locks or waiters
	Renewals           uint64
	RenewalsUnanswered uint64
	Expired            uint64 // as control leader
	MissedOffers       uint64 // likewise
}

// minHold is a lock that this node renews because its client has exited before the end of --min-hold (R40). The JSON
// form is part of the upgrade handoff. With For = 0, it is a release that has yet to commit.
type minHold struct {
	Client uint64          `json:"client"`
	Epoch  uint64          `json:"epoch"`
	Since  clock.Reading   `json:"since"`
	For    time.Duration   `json:"for"`
	Exit   lord.ExitReport `json:"exit"`

	seq     uint64 // of the last renewal sent
	sentAt  clock.Reading
	attempt int
}

// Run serves until ctx is done. Unless the node is upgrading, it then stops the local holders as a drain does, and waits
// until they have released their locks or no longer renew them.
func (s *Service) Run(ctx context.Context, ready func()) error {
	defer close(s.stopped)
	work, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer s.wg.Wait()
	defer cancel()
	ready()

	for done := ctx.Done(); ; {
		applied := s.Group.Applied() // before the state is read, so that no change is missed
		active, holders := s.reconcile(work)
		if s.stopping.Load() && !holders {
			return nil
		}

		var tick <-chan time.Time
		if active {
			tick = time.After(checkInterval)
		}

		time.Sleep(min(time.Duration(s.Leases.LockTableSize())*scanPause, checkInterval))
		select {
		case <-done:
			if s.Upgrading() {
				return nil
			}
			done = nil
			s.stopping.Store(true)
		case <-applied:
		case <-s.wake:
		case <-tick:
		}
	}
}

func (s *Service) wakeUp() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// reconcile responds to waiting clients and proposes the commands that are due. It reports whether anything is being
// timed, and whether a client of this node may be running its command.
func (s *Service) reconcile(ctx context.Context) (active, holders bool) {
	_, leading := s.Group.Leading()
	table := s.Leases.Locks()
	now := s.Clock.Now() // after the state (R6)
	draining := s.draining()
	s.mu.Lock()
	defer s.mu.Unlock()

	s.granter.suspended = s.GrantsSuspended()
	s.granter.Observe(now, table)
	timed := len(table.Locks) > 0 || table.EraIndex != 0
	if leading && timed {
		for _, p := range s.granter.Decide(now, table, s.host.Gossiped()) {
			s.propose(ctx, p.key, p.Cmd, func(op.Result) { s.reportExpiry(p.expired) })
		}
	}

	s.queue.Respond(now, table, draining, s.host.Name)
	if key := (proposalKey{}); !s.proposing[key] { // one at a time, so that the log has the order of arrival
		if changes := s.queue.Changes(now, table, draining); len(changes) > 0 {
			s.propose(ctx, key, lord.SetWaiters(s.host.ID(), changes), func(res op.Result) {
				s.stats.Rejected += s.queue.reject(now, changes, res)
			})
		}
	}

	for name, h := range s.holds {
		s.continueHold(ctx, now, table.Locks[name], name, h)
	}

	for name, l := range table.Locks {
		if !s.hasClient(l) {
			continue
		}
		holders = holders || !s.granter.unresponsive(now, l)
		if s.stopsHolder(now, l) && l.Phase == lord.Held {
			s.propose(ctx, proposalKey{lock: name}, lord.ForLock(lord.Handover(name, l.Epoch, "")), nil)
		}
	}
	return timed || len(s.queue.waiters)+len(s.holds) > 0, holders
}

// hasClient reports whether l is granted to a client of this node that may be running its command.
func (s *Service) hasClient(l lord.Lock) bool {
	return l.Phase != lord.Vacant && l.Holder == s.host.ID() && !l.InHold()
}

// LongestStop returns how long it may take until the clients of this node have released their locks or lost them.
func (s *Service) LongestStop() (d time.Duration) {
	for _, l := range s.Leases.Locks().Locks {
		if l.Phase != lord.Vacant && l.Holder == s.host.ID() {
			d = max(d, l.Timing.StopGrace+lease.RevokeMargin+l.Timing.ExpiryWait())
		}
	}
	return d
}

// continueHold renews a lock whose command has exited, or releases it. s.mu must be held.
func (s *Service) continueHold(ctx context.Context, now clock.Reading, l lord.Lock, name string, h *minHold) {
	over := now.MinSince(h.Since) >= h.For
	switch {
	case !l.HeldBy(s.host.ID(), h.Client, h.Epoch):
		if over || h.seq > 0 { // before the first renewal, this replica may only be behind, as it is after a reload
			delete(s.holds, name)
		}
	case over:
		release := lord.FinishLock(s.host.ID(), h.Client, lord.Renewal{Legion: name, Epoch: h.Epoch}, h.Exit, time.Time{})
		s.propose(ctx, proposalKey{lock: name}, release, nil)
	case now.Mono.Truncate(l.Timing.Renew) != h.sentAt.Mono.Truncate(l.Timing.Renew): // all at once, to share log entries
		h.attempt++
		if l.RenewSeq >= h.seq {
			h.attempt = 0
		}

		h.seq = firstHoldSeq + uint64(now.MinSince(h.Since).Milliseconds())
		h.sentAt = now
		cmd := h.command(s.host.ID(), name)
		attempt := h.attempt
		s.wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, commitTimeout)
			defer cancel()
			_, _ = s.commitRenewal(ctx, cmd, attempt) // the replicated state shows the result
		})
	}
}

// command returns the command that begins or renews the hold. It releases a lock that was stopped or revoked.
func (h *minHold) command(node, name string) []byte {
	return lord.FinishLock(node, h.Client, lord.Renewal{Legion: name, Epoch: h.Epoch, Seq: h.seq}, h.Exit, h.Exit.At.Add(h.For))
}

// commitRenewal commits a command that renews a lock. Attempts alternate between the leader and other voters (R9).
func (s *Service) commitRenewal(ctx context.Context, cmd []byte, attempt int) (res op.Result, err error) {
	if via := lease.RenewalRoute(attempt, s.host.ID(), s.host.LiveMembers); via != "" {
		res, err = s.Group.DoVia(ctx, via, cmd)
	} else {
		res, err = s.Group.Do(ctx, cmd)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stats.Renewals++
	if err != nil {
		s.stats.RenewalsUnanswered++
	}
	return res, err
}

// propose commits cmd in the background, unless a command with the same key is in flight. If cmd succeeds, it calls
// applied with s.mu held. applied may be nil. s.mu must be held.
func (s *Service) propose(ctx context.Context, key proposalKey, cmd []byte, applied func(op.Result)) {
	if s.proposing[key] {
		return
	}

	s.proposing[key] = true
	s.wg.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, commitTimeout)
		defer cancel()
		res, err := s.Group.Do(ctx, cmd)
		ok := err == nil && res.Code == op.OK
		if !ok {
			s.Log.Debug("lock command failed", "lock", key.lock, "code", res.Code, "err", err)
			select {
			case <-time.After(commitRetry):
			case <-ctx.Done():
			}
		}

		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.proposing, key)
		if ok && applied != nil {
			applied(res)
		}
		s.wakeUp()
	})
}

// reportExpiry counts and logs the expiry of l, unless l is vacant. s.mu must be held.
func (s *Service) reportExpiry(l lord.State) {
	switch l.Phase {
	case lord.Vacant:
	case lord.Offered:
		s.stats.MissedOffers++
	default:
		s.stats.Expired++
		node := s.host.Name(l.Holder)
		s.wg.Go(func() { // without s.mu, because the log may block
			s.host.Publish(host.Event{
				Kind: string(history.LockLost), Node: node, Lock: l.Legion, Epoch: l.Epoch,
				Message: "lock expired without a release", Level: slog.LevelWarn, Attrs: []any{"holder", node, "epoch", l.Epoch},
			})
		})
	}
}
