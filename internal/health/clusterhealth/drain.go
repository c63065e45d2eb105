package clusterhealth

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// CheckDrain applies the function [CheckDrain] to the current health. Before it refuses, it waits for the next report of
// every node if a problem is new, because that problem may come from reports that predate the latest election.
//
// A voter first waits for up to 8 s while the report of another voter is overdue, until it arrives or that voter counts as
// faulty. A new leader needs several seconds to detect a fault that the previous one knew.
func (m *Monitor) CheckDrain(ctx context.Context, id string) error {
	for start := time.Now(); awaitsVoterReport(m.Current(), id) && time.Since(start) < silentAfter; {
		if !clock.Sleep(ctx, reportInterval/10) {
			return api.Errorf(api.Conflict, "not drained: another voter has stopped reporting its health; try again, or use --force")
		}
	}

	for start := time.Now(); ; time.Sleep(reportInterval / 10) {
		h := m.Current()
		err := CheckDrain(h, id)
		unconfirmed := slices.ContainsFunc(h.Problems, func(p api.Problem) bool { return time.Since(p.Since) < currentFor })
		if err == nil || !unconfirmed || time.Since(start) >= currentFor || ctx.Err() != nil {
			return err
		}
	}
}

// awaitsVoterReport reports whether id is a voter, and another voter counts as working although its report is overdue.
func awaitsVoterReport(h api.Health, id string) bool {
	if self, _ := h.Node(id); self.Role != "voter" {
		return false
	}
	return slices.ContainsFunc(h.Nodes, func(n api.NodeHealth) bool {
		overdue := n.LastContact != nil && *n.LastContact > currentFor
		return overdue && n.Role == "voter" && n.State == api.NodeOK
	})
}

// CheckDrain returns an error if the cluster is degraded and would lose a quorum if the node id stopped. A healthy
// cluster of one or two voters loses it too, but that is how it was configured.
func CheckDrain(h api.Health, id string) error {
	self, _ := h.Node(id)
	degraded := func(p api.Problem) bool {
		return p.Severity == api.Degraded && host.ProblemKind(p.Kind).Impact() != host.Advisory
	}

	// Prefer a problem of another node, which is the reason why this one is required.
	i := slices.IndexFunc(h.Problems, func(p api.Problem) bool { return degraded(p) && p.Node != self.Name })
	if i < 0 {
		i = slices.IndexFunc(h.Problems, degraded)
	}

	if i < 0 || len(self.RequiredFor) == 0 {
		return nil
	}
	if slices.ContainsFunc(h.Problems, func(p api.Problem) bool { return host.ProblemKind(p.Kind) == NoQuorum && p.Node == self.Name }) {
		return api.Errorf(api.NoQuorum, "not drained: %s has no quorum, so it cannot hand anything over; "+
			"fix the problems that `cohort status` lists, or use --force", self.Name)
	}

	return &api.Error{Kind: api.Conflict, Message: fmt.Sprintf(
		"not drained: the cluster is degraded (%s on %s), and stopping %s would lose the quorum of %s; "+
			"fix the problems that `cohort status` lists, or use --force",
		h.Problems[i].Kind, h.Problems[i].Node, self.Name, strings.Join(self.RequiredFor, ", "))}
}
