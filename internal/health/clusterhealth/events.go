package clusterhealth

import (
	"fmt"
	"log/slog"
	"slices"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
)

// The kinds of events that a Monitor publishes. It also publishes the start of NodeDown, NoQuorum and UnlordFailed
// under those names.
const (
	ProblemDetected = "health-problem"
	ProblemCleared  = "health-cleared"
	NodeUp          = "node-up" // a node that was published as down is reachable again
)

// confirmed reports whether there is enough evidence in h to publish p. A node is down only if it has also not responded
// to a raft leader for settleTime. Gossip alone is no evidence: it loses running nodes during a reload, and when the
// observer's own UDP traffic is blocked.
func confirmed(p api.Problem, h api.Health) bool {
	responds := func(r api.ReplicaHealth) bool { return r.LastContact != nil && *r.LastContact < settleTime }
	return Kind(p.Kind) != NodeDown || slices.ContainsFunc(h.Nodes, func(n api.NodeHealth) bool {
		return n.Name == p.Node && n.State == api.NodeDown && !slices.ContainsFunc(n.Groups, responds)
	})
}

// events returns the events for a problem that has just been detected or has cleared. h is the current health.
func (t trackedProblem) events(h api.Health) []host.Event {
	name := t.Kind + " on " + t.Node
	e := host.Event{Node: t.Node, Attrs: []any{"kind", t.Kind, "affected_node", t.Node}, Tags: map[string]string{"problem": t.Kind, "problem_node": t.Node}}
	if t.Subject != "" {
		name += " (" + t.Subject + ")"
		e.Attrs, e.Tags["subject"] = append(e.Attrs, "subject", t.Subject), t.Subject
	}
	if t.logged {
		e.Kind, e.Text = ProblemDetected, fmt.Sprintf("%s: %s; remedy: %s", name, t.Cause, t.Remedy)
		e.Level, e.Message, e.Attrs = slog.LevelWarn, "health problem detected", append(e.Attrs, "cause", t.Cause, "remedy", t.Remedy)
	} else {
		e.Kind, e.Text = ProblemCleared, name+" has cleared"
		e.Message, e.Attrs = "health problem cleared", append(e.Attrs, "duration", seconds(t.gone.Sub(t.Since)))
	}
	e.Key = e.Kind + " " + name // the cause may contain changing numbers

	alive := slices.ContainsFunc(h.Nodes, func(n api.NodeHealth) bool { return n.Name == t.Node && n.State != api.NodeDown })
	switch kind := Kind(t.Kind); {
	case t.logged && (kind == NodeDown || kind == NoQuorum || kind == UnlordFailed):
		return []host.Event{e, {Kind: t.Kind, Node: t.Node, Text: t.Cause + "; remedy: " + t.Remedy, Tags: e.Tags}}
	case kind == NodeDown && alive: // the problem also clears when the node is removed
		return []host.Event{e, {Kind: NodeUp, Node: t.Node, Text: "node " + t.Node + " is reachable again", Tags: e.Tags}}
	}
	return []host.Event{e}
}

// IsDown reports whether the named node has been published as down, and still is.
func (m *Monitor) IsDown(name string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	t := m.tracked[problemKey{kind: string(NodeDown), node: name}]
	return t != nil && t.logged && t.gone.IsZero() && confirmed(t.Problem, m.latest)
}
