package node

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/cohortd/cohort/cachefsm/history"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/events"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/upgrade"
)

// eventHost adapts the node to events.Node.
type eventHost struct{ n *Node }

func (n *Node) openEvents() {
	n.events.Group, n.events.History = n.control, n.history
	if !n.deps.Memory {
		n.events.File = filepath.Join(n.cfg.Data, "events")
	}
	n.events.RegisterState(n.host)
	if h := n.upgrader.resumed; h != nil {
		n.host.Publish(resumeEvent(h, n.deps.Version))
	}
}

// resumeEvent describes the reload or upgrade that produced h.
func resumeEvent(h *upgrade.Handoff, version string) host.Event {
	e := host.Event{Kind: string(history.Upgrade), Record: true, Detail: fmt.Sprintf("%s to %s", h.Version, version)}
	if h.Reload {
		e.Kind, e.Detail = string(history.Reload), ""
	}
	if h.ExecError != "" {
		e.Detail = "failed; the node continues unchanged"
	}
	return e
}

func (e eventHost) Members() (out []events.Member) {
	n := e.n
	known := n.aliveMembers()
	if n.cluster != nil {
		for _, m := range n.cluster.Members() {
			known[m.ID] = m
		}
	} else {
		known[n.id.ID] = cluster.Member{Alive: true, Incarnation: n.id.Incarnation()}
	}
	voters, others := n.control.Members()
	for i, id := range slices.Concat(voters, others) {
		m := known[id]
		out = append(out, events.Member{
			ID: id, Name: e.Name(id), Voter: i < len(voters), Alive: m.Alive, Incarnation: m.Incarnation, Down: n.clusterHealth.IsDown(n.nodeName(id)),
		})
	}
	return out
}

func (e eventHost) Upgrading() bool { return e.n.upgrader.pending() }

func (e eventHost) Name(id string) string {
	if name := e.n.nodeName(id); name != id {
		return name
	}
	return ""
}

// committedLease returns the lease of a legion as the control leader has it. It waits for a quorum until ctx is done.
func (n *Node) committedLease(ctx context.Context, legion string) (lord.State, error) {
	r, err := n.control.Read(ctx, lord.Query(legion), true)
	if err != nil {
		return lord.State{}, err
	}
	return lord.DecodeState(r.Bytes)
}
