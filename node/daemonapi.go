package node

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/daemonsvc"
	"github.com/cohortd/cohort/internal/upgrade"
)

// newDaemonService returns the service behind `cohort daemons` and `cohort logs`. It restores the previous binary's
// output at once, because guardians deliver new lines as soon as they are adopted.
func newDaemonService(n *Node) *daemonsvc.Service {
	s := &daemonsvc.Service{Node: daemonHost{n}}
	for _, d := range n.cfg.Daemons {
		s.Configured = append(s.Configured, d.Name)
	}
	s.RegisterState(n.host)
	return s
}

// daemonHost adapts the node to daemonsvc.Node.
type daemonHost struct{ n *Node }

func (d daemonHost) resume(*upgrade.Handoff) error {
	if d.n.cluster != nil {
		d.n.cluster.Handle(daemonsFrame, d.n.daemonService.HandlePeer)
	}
	return nil
}

// Members returns the live nodes and the members of the control group. Gossip alone is not enough: it remembers nodes
// that were removed with `cohort forget`, and does not know those that were already down when this node started.
func (d daemonHost) Members() (out []daemonsvc.Member) {
	n := d.n
	alive := n.aliveMembers()
	voters, others := n.control.Members()
	ids := slices.AppendSeq(slices.Concat([]string{n.id.ID}, voters, others), maps.Keys(alive))
	slices.Sort(ids)
	for _, id := range slices.Compact(ids) {
		_, ok := alive[id]
		out = append(out, daemonsvc.Member{ID: id, Name: n.nodeName(id), Alive: ok || id == n.id.ID, Self: id == n.id.ID})
	}
	return out
}

func (d daemonHost) Call(ctx context.Context, id string, request []byte) ([]byte, error) {
	b, err := d.n.cluster.Call(ctx, id, daemonsFrame, request)
	var dial *net.OpError
	switch {
	case errors.As(err, &dial):
		err = dial // the full error names the node by its ID
	case err != nil && strings.Contains(err.Error(), cluster.ErrNoHandler.Error()): // only the text crosses the network
		err = errors.New("the node runs an older version of cohort; run the command there")
	}
	return b, err
}

func (d daemonHost) Daemons() []api.Daemon { return d.n.daemonStatus(d.n.allDaemons()) }

func (d daemonHost) Restart(name string) error {
	d.n.log.Info("daemon restart requested", "daemon", name)
	for _, g := range d.n.guardians.all() {
		if err := g.Restart(name); !errors.Is(err, daemons.ErrUnknownDaemon) {
			return err
		}
	}
	if d.n.supervisor == nil {
		return daemons.ErrUnknownDaemon
	}
	if _, socket := d.n.appOf(name); socket != "" { // drain the worker first
		d.n.supervisor.RequestRestart(name)
		return nil
	}
	return d.n.supervisor.Restart(name)
}
