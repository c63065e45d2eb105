// Package clusterhealth assesses the health of the whole cluster.
package clusterhealth

import "github.com/cohortd/cohort/api"

// Monitor collects the problems that this node observes.
type Monitor struct {
	sources   []func() []Problem
	observers []func(api.Problem, bool)
}

// AddSource adds a function that returns the problems that a component observes now. It must be called before Run. The
// function is called concurrently and must not block, even if the disk does.
func (m *Monitor) AddSource(source func() []Problem) { m.sources = append(m.sources, source) }

// OnChange adds a function that is called when a problem is logged as detected or as cleared. It must be called before
// Run.
func (m *Monitor) OnChange(f func(p api.Problem, active bool)) { m.observers = append(m.observers, f) }

// Current returns the health of the cluster. It does not block.
func (m *Monitor) Current() api.Health {
	h := api.Health{State: api.Healthy, Problems: []api.Problem{}, Nodes: []api.NodeHealth{}, Legions: []api.LegionHealth{}}
	for _, source := range m.sources {
		for _, p := range source() {
			h.State = api.Degraded
			h.Problems = append(h.Problems, api.Problem{
				Kind: string(p.Kind), Severity: api.Degraded, Node: p.Node, Subject: p.Subject, Cause: p.Cause, Remedy: p.Remedy, ReportedBy: []string{},
			})
		}
	}
	return h
}
