package clusterhealth

import (
	"fmt"
	"log/slog"
	"slices"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/legion/lock"
)

// The kinds of events that a Monitor publishes.
const (
	ProblemDetected = "health-problem"
	ProblemCleared  = "health-cleared"
	NodeUp          = "node-up" // a node that was published as down is reachable again
)

// aliases are the problems to which an alarm can also subscribe by name.
var aliases = []host.ProblemKind{NodeDown, NoQuorum, UnlordFailed, CronFailed, lock.NotHeld, lock.Failing, lock.NoStandby}

// confirmed reports whether there is enough evidence in h to publish p. A node is down only if it has also not responded
// to a raft leader for settleTime. Gossip alone is no evidence: it loses running nodes during a reload, and when the
// observer's own UDP traffic is blocked.
func confirmed(p api.Problem, h api.Health) bool {
	responds := func(r api.ReplicaHealth) bool { return r.LastContact != nil && *r.LastContact < settleTime }
	return host.ProblemKind(p.Kind) != NodeDown || slices.ContainsFunc(h.Nodes, func(n api.NodeHealth) bool {
		return n.Name == p.Node && n.State == api.NodeDown && !slices.ContainsFunc(n.Groups, responds)
	})
}

// event returns the event for a problem that has just been detected or has cleared. h is the current health.
func (t trackedProblem) event(h api.Health) host.Event {
	e := host.Event{
		Node:    t.Node,
		Problem: t.Kind,
		Attrs:   []any{"kind", t.Kind, "affected_node", t.Node},
		Tags:    map[string]string{"problem": t.Kind},
	}

	e.Local = slices.ContainsFunc(h.Problems, func(p api.Problem) bool { return host.ProblemKind(p.Kind) == NoQuorum })
	kind := host.ProblemKind(t.Kind)
	if kind != NoLord && !kind.IsClusterWide() { // its Node is the observer, which differs from node to node
		e.Problem = t.Kind + " on " + t.Node
		e.Tags["problem_node"] = t.Node
	}

	if t.Subject != "" {
		e.Problem += " (" + t.Subject + ")"
		e.Attrs = append(e.Attrs, "subject", t.Subject)
		e.Tags["subject"] = t.Subject
	}

	var alias string
	if slices.Contains(aliases, kind) {
		alias = t.Kind
	}

	if t.logged {
		e.Kind = ProblemDetected
		e.Alias = alias
		e.Text = fmt.Sprintf("%s: %s; remedy: %s", e.Problem, t.Cause, t.Remedy)
		e.Level = slog.LevelWarn
		e.Message = "health problem detected"
		e.Attrs = append(e.Attrs, "cause", t.Cause, "remedy", t.Remedy)
		return e
	}

	e.Kind = ProblemCleared
	e.Clears = []string{ProblemDetected, alias}
	e.Text = e.Problem + " has cleared"
	e.Message = "health problem cleared"
	e.Attrs = append(e.Attrs, "duration", seconds(t.gone.Sub(t.Since)))

	alive := slices.ContainsFunc(h.Nodes, func(n api.NodeHealth) bool { return n.Name == t.Node && n.State != api.NodeDown })
	if kind == NodeDown && alive { // the problem also clears when the node is removed
		e.Alias = NodeUp
	}
	return e
}

// IsDown reports whether the named node has been published as down, and still is.
func (m *Monitor) IsDown(name string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	t := m.tracked[problemKey{kind: string(NodeDown), node: name}]
	return t != nil && t.logged && t.gone.IsZero() && confirmed(t.Problem, m.latest)
}
