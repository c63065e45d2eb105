package rollout

import (
	"context"
	"crypto/rand"
	"fmt"
	"maps"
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
	Node   string `json:"node"`             // name of the node that received the command
	PID    int    `json:"pid,omitempty"`    // of the command; 0 if it is on another machine or in a hidden PID namespace
}

// remedy says how an operator ends the announced command.
func (a announcement) remedy() string {
	if a.PID == 0 {
		return "wait for it, or interrupt the client that requested it from " + a.Node
	}
	return fmt.Sprintf("wait for it, or end it with `sudo kill %d` on %s", a.PID, a.Node)
}

// excludes reports whether a and other must not be in progress together. Only restarts of different daemons may.
func (a announcement) excludes(other announcement) bool {
	return a.ID != other.ID && (a.Daemon == "" || other.Daemon == "" || a.Daemon == other.Daemon)
}

// announceMethod returns the announcement because of which the node refuses this one, or nil.
var announceMethod = host.Method[announcement, *announcement]{Name: "rollout.announce", Timeout: 2 * time.Second}

// send sends a to all live nodes, and returns an announcement that excludes it, or nil. The node with the lowest ID
// receives it first, so that one of two simultaneous commands is admitted.
func (a announcement) send(ctx context.Context, h *host.Host) *announcement {
	a.Node = h.Name(h.ID())
	sendTo := func(members []host.Member) *announcement {
		for _, r := range announceMethod.CallAll(ctx, h, members, a) {
			if r.Value != nil {
				return r.Value
			}
		}
		return nil
	}

	members := h.LiveMembers()
	if a.Done || len(members) < 2 {
		return sendTo(members)
	}
	if conflict := sendTo(members[:1]); conflict != nil {
		return conflict
	}
	return sendTo(members[1:])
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
	announceMethod.Register(h, func(_ context.Context, _ string, a announcement) (*announcement, error) {
		return e.record(a), nil
	})

	h.AddRoutes([]host.Route{{Pattern: "POST /v1/rollout", Scope: host.ScopeLocal, Handle: func(r *host.Request) (any, error) {
		done, err := r.Flag("done")
		if err != nil {
			return nil, err
		}

		a := announcement{RolloutRequest: api.RolloutRequest{ID: r.URL.Query().Get("id"), Done: done}, PID: int(r.Peer.Pid)}
		conflict := a.send(r.Context(), h)
		result := api.Rollout{Notices: differences(r.Context())}
		if conflict != nil {
			result.Busy = true
			result.Remedy = conflict.remedy()
		}
		return result, nil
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

// record records an announcement. If another one excludes it, record returns that one instead.
func (e *Exclusion) record(a announcement) *announcement {
	e.mu.Lock()
	defer e.mu.Unlock()
	maps.DeleteFunc(e.active, func(other announcement, received time.Time) bool {
		return other.ID == a.ID || time.Since(received) >= announcementTTL
	})
	for other := range e.active {
		if other.excludes(a) {
			return &other
		}
	}

	if a.Daemon == "" {
		e.announced = time.Now()
	}
	if a.Done || a.ID == "" {
		return nil
	}

	if e.active == nil {
		e.active = map[announcement]time.Time{}
	}
	e.active[a] = time.Now()
	return nil
}

// AnnounceRestart excludes rollouts, and other restarts of the daemon, until withdraw is called. It needs no quorum. The
// error has the kind api.Conflict if one of those is in progress. The caller must call withdraw in either case.
// pid is that of the requesting process, or 0.
func AnnounceRestart(ctx context.Context, h *host.Host, daemon string, pid int) (withdraw func(), _ error) {
	a := announcement{RolloutRequest: api.RolloutRequest{ID: rand.Text()}, Daemon: daemon, PID: pid}
	// A canceled call could arrive after the withdrawal.
	announce := func() *announcement { return a.send(context.WithoutCancel(ctx), h) }

	conflict := announce()
	if conflict != nil && clock.Sleep(ctx, withdrawalDelay) {
		conflict = announce()
	}

	stop := keepAnnouncing(ctx, func() { announce() })
	withdraw = func() {
		stop()
		a.Done = true
		announce()
	}
	if conflict != nil {
		return withdraw, api.Errorf(api.Conflict,
			"another restart of %s, a reload --all or an upgrade --all is in progress, or was killed less than %v ago\n"+
				"%s; in an emergency, use --settle 0", daemon, announcementTTL, conflict.remedy())
	}
	return withdraw, nil
}

// keepAnnouncing calls announce periodically until stop is called.
func keepAnnouncing(ctx context.Context, announce func()) (stop func()) {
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
