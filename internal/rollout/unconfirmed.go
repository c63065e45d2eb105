package rollout

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
)

// This file lets a rollout check again what an earlier one has not confirmed. Once every node has a change, the files no longer
// show that it is new. A rollout therefore records its changes before it applies them, and deletes the record when it succeeds.
//
// Every node keeps a copy in memory, so the record needs no quorum, and survives the restart of any but the last of them.

// unconfirmedMethod replaces a node's record, unless the request is nil, and returns the record.
var unconfirmedMethod = host.Method[*api.Unconfirmed, api.Unconfirmed]{Name: "rollout.unconfirmed", Timeout: 2 * time.Second}

// RegisterUnconfirmed makes the node keep the record of unconfirmed changes, and adds the routes that read and replace it on
// all live nodes.
func RegisterUnconfirmed(h *host.Host) {
	var mu sync.Mutex
	var record api.Unconfirmed
	exchange := func(next *api.Unconfirmed) api.Unconfirmed {
		mu.Lock()
		defer mu.Unlock()
		if next != nil {
			record = *next
		}
		return record
	}

	record, _ = host.State(h, "rollout", func() api.Unconfirmed { return exchange(nil) })
	unconfirmedMethod.Register(h, func(_ context.Context, _ string, next *api.Unconfirmed) (api.Unconfirmed, error) {
		return exchange(next), nil
	})

	callAll := func(r *host.Request, next *api.Unconfirmed) (any, error) {
		var all api.Unconfirmed
		for _, reply := range unconfirmedMethod.CallAll(r.Context(), h, h.LiveMembers(), next) { // an older version has no record
			all.Changes = mergeChanges(all.Changes, reply.Value.Changes)
			all.Failures = union(all.Failures, reply.Value.Failures)
		}
		return all, nil
	}
	get := func(r *host.Request) (any, error) { return callAll(r, nil) }
	set := func(r *host.Request, next api.Unconfirmed) (any, error) { return callAll(r, &next) }
	h.AddRoutes([]host.Route{
		{Pattern: "GET /v1/rollout/unconfirmed", Scope: host.ScopeLocal, Handle: get},
		{Pattern: "POST /v1/rollout/unconfirmed/set", Scope: host.ScopeLocal, Handle: host.WithBody(set)},
	})
}

func mergeChanges(a, b api.Changes) api.Changes {
	return api.Changes{Legions: union(a.Legions, b.Legions), Daemons: union(a.Daemons, b.Daemons), Upstreams: union(a.Upstreams, b.Upstreams)}
}

// union returns the elements of a, followed by those of b that a lacks.
func union[T comparable](a, b []T) []T {
	all := slices.Clone(a)
	for _, element := range b {
		if !slices.Contains(all, element) {
			all = append(all, element)
		}
	}
	return all
}

func isEmpty(u api.Unconfirmed) bool {
	return len(u.Changes.Legions)+len(u.Changes.Daemons)+len(u.Changes.Upstreams)+len(u.Failures) == 0
}

// loadUnconfirmed makes the gate watch what earlier rollouts have not confirmed.
func (r *rollout) loadUnconfirmed(ctx context.Context) error {
	earlier, err := r.client.Unconfirmed(ctx)
	if isNoResponse(err) { // any other error is that of an older version, which has no record
		return fmt.Errorf("read the result of the last rollout: %w", err)
	}

	r.unconfirmed = earlier
	r.gate.watch(earlier.Changes)
	return nil
}

// saveUnconfirmed sends the record to the nodes.
func (r *rollout) saveUnconfirmed(ctx context.Context) {
	if !isEmpty(r.unconfirmed) {
		_ = r.client.SetUnconfirmed(ctx, r.unconfirmed) // a node of an older version must not block its own upgrade
	}
}

// confirm deletes the record after a successful rollout. A node that misses that only causes another check.
func (r *rollout) confirm(ctx context.Context, nodes []NodeResult) {
	waitForReconnects(ctx, r.client, nodes)
	_ = r.client.SetUnconfirmed(ctx, api.Unconfirmed{})
}

// earlierFailure returns what failed on n in an earlier rollout, unless this one changes it there. Otherwise it returns the
// zero value.
func (r *rollout) earlierFailure(n NodeResult) api.RolloutFailure {
	return find(r.unconfirmed.Failures, func(f api.RolloutFailure) bool {
		return f.NodeID == n.ID && !slices.Contains(n.changes.Legions, f.Legion)
	})
}

// setFailure replaces the recorded failure of the node id with f, which may be nil.
func (r *rollout) setFailure(id string, f *fault) {
	failures := slices.DeleteFunc(slices.Clone(r.unconfirmed.Failures), func(f api.RolloutFailure) bool { return f.NodeID == id })
	if f != nil {
		failures = append(failures, api.RolloutFailure{NodeID: id, Legion: f.legion, Daemon: f.daemon})
	}
	r.unconfirmed.Failures = failures
}

// remainingFault returns a fault if the node with the status s has not recovered from the earlier failure of a legion, and
// otherwise nil. The gate would miss that, because it tolerates what was wrong with a member before its reload.
func remainingFault(s api.Status, earlier api.RolloutFailure) *fault {
	l := find(s.Legions, func(l api.Legion) bool { return l.Name == earlier.Legion })
	if l.Name == "" || l.Stopped {
		return nil
	}

	f := &fault{legion: l.Name, daemon: earlier.Daemon, noRetreat: true}
	m := legionMember(l, s.Node)
	retreated := earlier.Daemon != "" && legionMember(l, l.Lord).Preferred
	switch {
	case failsRequiredCheck(m), m.CheckFailing && !m.Arbiter:
		f.text = fmt.Sprintf("a legion-check of legion %s still fails on %s; if that is expected, use --settle 0", l.Name, s.Node)
	case !l.IsLord && (hasFailed(m) || retreated):
		f.text = fmt.Sprintf("%s has failed as lord of legion %s with its current files\n"+
			"if you have fixed the cause, run `cohort legion clear %[2]s` first", s.Node, l.Name)
		f.final = true
	case l.Lord == "":
		f.text = fmt.Sprintf("legion %s still has no lord: %s", l.Name, l.Reason)
	default:
		return nil
	}
	return f
}
