package rollout

import (
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/clock"
)

const (
	// announcementTTL is how long a rollout or restart excludes others after its last announcement.
	announcementTTL = 3 * api.RolloutInterval
	// withdrawalDelay is the time that an interrupted restart gets to withdraw its announcement.
	withdrawalDelay = 300 * time.Millisecond
)

// announcement says that a rollout or a restart is in progress, or has ended.
type announcement struct {
	api.RolloutRequest
	Daemon string `json:"daemon,omitempty"` // what is restarted; empty for a rollout
}

// excludes reports whether a and other must not be in progress together. Only restarts of different daemons may.
func (a announcement) excludes(other announcement) bool {
	return a.ID != other.ID && (a.Daemon == "" || other.Daemon == "" || a.Daemon == other.Daemon)
}

// announceMethod returns true if the node refuses the announcement.
var announceMethod = host.Method[announcement, bool]{Name: "rollout.announce", Timeout: 2 * time.Second}

// send sends a to all live nodes, and reports whether one refused it. The node with the lowest ID receives it first, so
// that one of two simultaneous commands is admitted.
func (a announcement) send(ctx context.Context, h *host.Host) (busy bool) {
	refuses := func(members []host.Member) bool {
		return slices.ContainsFunc(announceMethod.CallAll(ctx, h, members, a), func(r host.Reply[bool]) bool { return r.Value })
	}

	members := h.LiveMembers()
	if a.Done || len(members) < 2 {
		return refuses(members)
	}
	return refuses(members[:1]) || refuses(members[1:])
}

// Exclusion is a node's record of the rollout or the restarts in progress. The zero value is ready, and is safe for
// concurrent use.
type Exclusion struct {
	mu        sync.Mutex
	active    map[announcement]time.Time // when each was last received
	announced time.Time                  // see LastAnnounced
}

// Register adds the route that announces a rollout to all live nodes. Its response includes the notices of differences.
func (e *Exclusion) Register(h *host.Host, differences func(context.Context) []api.Notice) {
	announceMethod.Register(h, func(_ context.Context, _ string, a announcement) (bool, error) {
		return !e.record(a), nil
	})

	h.AddRoutes([]host.Route{{Pattern: "POST /v1/rollout", Scope: host.ScopeLocal, Handle: func(r *host.Request) (any, error) {
		done, err := r.Flag("done")
		if err != nil {
			return nil, err
		}

		a := announcement{RolloutRequest: api.RolloutRequest{ID: r.URL.Query().Get("id"), Done: done}}
		busy := a.send(r.Context(), h)
		return api.Rollout{Busy: busy, Notices: differences(r.Context())}, nil
	}}})
}

// LastAnnounced returns when the node last accepted the announcement of a rollout, or the zero time.
func (e *Exclusion) LastAnnounced() time.Time {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.announced
}

// InProgress reports whether a rollout has been announced, and has neither ended nor expired.
func (e *Exclusion) InProgress() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	for a, received := range e.active {
		if a.Daemon == "" && time.Since(received) < announcementTTL {
			return true
		}
	}
	return false
}

// record records an announcement. It returns false if another one excludes it.
func (e *Exclusion) record(a announcement) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	maps.DeleteFunc(e.active, func(other announcement, received time.Time) bool {
		return other.ID == a.ID || time.Since(received) >= announcementTTL
	})
	for other := range e.active {
		if other.excludes(a) {
			return false
		}
	}

	if a.Daemon == "" {
		e.announced = time.Now()
	}
	if a.Done || a.ID == "" {
		return true
	}

	if e.active == nil {
		e.active = map[announcement]time.Time{}
	}
	e.active[a] = time.Now()
	return true
}

// AnnounceRestart excludes rollouts, and other restarts of the daemon, until withdraw is called. It needs no quorum. The
// error has the kind api.Conflict if one of those is in progress. The caller must call withdraw in either case.
func AnnounceRestart(ctx context.Context, h *host.Host, daemon string) (withdraw func(), _ error) {
	a := announcement{api.RolloutRequest{ID: rand.Text()}, daemon}
	// A canceled call could arrive after the withdrawal.
	announce := func() (busy bool) { return a.send(context.WithoutCancel(ctx), h) }

	busy := announce()
	if busy && clock.Sleep(ctx, withdrawalDelay) {
		busy = announce()
	}

	stop := keepAnnouncing(ctx, announce)
	withdraw = func() {
		stop()
		a.Done = true
		announce()
	}
	if busy {
		return withdraw, api.Errorf(api.Conflict,
			"another restart of %s, a reload --all or an upgrade --all is in progress, or was killed less than %v ago; "+
				"wait for it, or use --settle 0 in an emergency", daemon, announcementTTL)
	}
	return withdraw, nil
}

// keepAnnouncing calls announce periodically until stop is called.
func keepAnnouncing(ctx context.Context, announce func() (busy bool)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for clock.Sleep(ctx, api.RolloutInterval) {
			announce() // the local node may be reloading, and one announcement may be missed
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}
