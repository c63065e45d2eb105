// Package host is what a feature registers with: its API routes, peer RPCs, counters, events, health problems and handoff state.
//
// A node creates one [Host] and passes it to the Register method of each feature, before any component starts. The
// feature defines what it offers next to the code that implements it, so the node only constructs and orders features.
package host

import "github.com/cohortd/cohort/api"

// Host collects what the features of one node offer. Registration is not safe for concurrent use, and must be complete
// before the node starts. A duplicate name is a programming error and panics.
type Host struct {
	// API routes; see routes.go.
	routes []Route
	halted func() error // see SetHalted; may be nil
	status []func(*api.Status)

	peers peers // members and peer RPCs; see peers.go and rpc.go

	counters counters // and metrics; see counters.go

	subscribers []func(Event) // see events.go

	problems []func() []Problem // see problems.go

	states states // handoff state; see state.go
}

// New returns a host on which nothing is registered.
func New() *Host { return &Host{} }
