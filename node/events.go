package node

import (
	"context"
	"fmt"
	"path/filepath"

	"github.com/cohortd/cohort/cachefsm/history"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/node/upgrade"
)

func (n *Node) openEvents() {
	n.events.Group = n.control
	n.events.History = n.history
	n.events.IsDown = n.clusterHealth.IsDown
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
	if h.Version == version {
		e.Detail = "same version, " + version
	}
	if h.Reload {
		e.Kind = string(history.Reload)
		e.Detail = ""
	}
	if h.ExecError != "" {
		e.Detail = "failed; the node continues unchanged"
	}
	return e
}

// committedLease returns the lease of a legion as the control leader has it. It waits for a quorum until ctx is done.
func (n *Node) committedLease(ctx context.Context, legion string) (lord.State, error) {
	r, err := n.control.Read(ctx, lord.Query(legion), true)
	if err != nil {
		return lord.State{}, err
	}
	return lord.DecodeState(r.Bytes)
}
