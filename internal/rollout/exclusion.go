package rollout

import (
	"context"
	"sync"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
)

// announcementTTL is how long a rollout excludes others after its last announcement.
const announcementTTL = 3 * api.RolloutInterval

// announceMethod returns true if the node refuses the announcement.
var announceMethod = host.Method[api.RolloutRequest, bool]{Name: "rollout.announce", Timeout: 2 * time.Second}

// Exclusion is a node's record of the rollout in progress. The zero value is ready, and is safe for concurrent use.
type Exclusion struct {
	mu        sync.Mutex
	announced time.Time
	id        string // of the rollout that was announced last; empty if it has ended
}

// Register adds the route that announces a rollout to all live nodes. Its response includes the notices of differences.
func (e *Exclusion) Register(h *host.Host, differences func(context.Context) []api.Notice) {
	announceMethod.Register(h, func(_ context.Context, _ string, r api.RolloutRequest) (bool, error) {
		return !e.record(r), nil
	})

	h.AddRoutes([]host.Route{{Pattern: "POST /v1/rollout", Scope: host.ScopeLocal, Handle: func(r *host.Request) (any, error) {
		done, err := r.Flag("done")
		if err != nil {
			return nil, err
		}

		var result api.Rollout
		announcement := api.RolloutRequest{ID: r.URL.Query().Get("id"), Done: done}
		for _, reply := range announceMethod.CallAll(r.Context(), h, h.LiveMembers(), announcement) {
			result.Busy = result.Busy || reply.Value
		}

		result.Notices = differences(r.Context())
		return result, nil
	}}})
}

// LastAnnounced returns when the node last accepted an announcement, or the zero time.
func (e *Exclusion) LastAnnounced() time.Time {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.announced
}

// InProgress reports whether a rollout has been announced, and has neither ended nor expired.
func (e *Exclusion) InProgress() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.id != "" && time.Since(e.announced) < announcementTTL
}

// record records an announcement. It returns false if another rollout is in progress. Of two rollouts that start
// together, every node refuses the second one that it receives.
func (e *Exclusion) record(r api.RolloutRequest) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.id != "" && e.id != r.ID && time.Since(e.announced) < announcementTTL {
		return false
	}

	e.announced = time.Now()
	e.id = r.ID
	if r.Done {
		e.id = ""
	}
	return true
}

// announceRollout calls announce periodically until stop is called.
func announceRollout(ctx context.Context, announce func(context.Context) (api.Rollout, error)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			select {
			case <-time.After(api.RolloutInterval):
				_, _ = announce(ctx) // the local node may be reloading, and one announcement may be missed
			case <-ctx.Done():
				return
			}
		}
	})
	return func() { cancel(); wg.Wait() }
}
