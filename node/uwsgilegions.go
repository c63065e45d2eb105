package node

import (
	"slices"

	"github.com/cohortd/cohort/cachefsm/history"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/legion"
	"github.com/cohortd/cohort/legion/uwsgigate"
	"github.com/cohortd/cohort/legion/uwsgilegion"
	"github.com/cohortd/cohort/node/upgrade"
)

// gateState carries this node's membership in uWSGI's elections across an upgrade. The new binary binds the addresses
// again; the election tolerates the datagrams that are lost meanwhile.
type gateState struct{ n *Node }

func (s gateState) resume(*upgrade.Handoff) error {
	n := s.n
	d := uwsgigate.Deps{Node: n.cfg.Node, Clock: n.deps.Clock, Log: n.log}
	if n.deps.Network != nil {
		d.ListenPacket = n.deps.Network.ListenPacket
	}

	if n.cluster != nil {
		d.InCluster = func(name string) bool {
			return slices.ContainsFunc(n.cluster.Members(), func(m cluster.Member) bool { return m.Name == name })
		}
	}

	n.gates = map[string]*uwsgigate.Gate{}
	for _, cfg := range n.cfg.UWSGILegions {
		previous, _ := host.State(n.host, "uwsgi_legion/"+cfg.Legion, func() *uwsgilegion.State { return n.gates[cfg.Legion].Export() })
		g, err := uwsgigate.Open(cfg, d, previous)
		if err != nil {
			return err
		}
		n.gates[cfg.Legion] = g
	}
	return nil
}

func (s gateState) keep() {
	for _, g := range s.n.gates {
		g.Keep()
	}
}

// connectGate adds uWSGI's election to the dependencies of the named legion, if the legion has an address.
func (n *Node) connectGate(name string, d *legion.Deps) {
	if g := n.gates[name]; g != nil {
		d.Gate = g
		d.RecordExternalLord = func(m legion.ExternalMember) {
			n.host.Publish(host.Event{Kind: string(history.ExternalLord), Record: true, Legion: name, Node: m.Name, Detail: m.Host})
		}
	}
}
