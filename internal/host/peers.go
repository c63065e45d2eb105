package host

import (
	"cmp"
	"context"
	"slices"

	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/sys/natural"
)

// Suffrage is the part that a node has in a raft group.
type Suffrage uint8

// The values of Suffrage.
const (
	Absent Suffrage = iota // not in the group's configuration
	Nonvoter
	Voter
)

// Member is a node of the cluster, as this node sees it through gossip and the raft configurations.
type Member struct {
	ID             string
	Name           string // the ID if the name is unknown
	Self           bool
	Control, Cache Suffrage
	Client         bool // it is configured never to vote
	Spare          bool // it is a nonvoter of the control group that could vote, but is not about to

	// The remaining fields come from gossip. They are zero for a node that has been down since this node started.
	Alive       bool
	Addr        string // of the cluster port; empty for a standalone node
	Incarnation uint64
	Expect      int // its cluster-expect
	Draining    bool
	Leaving     bool // it is leaving the cluster: permanently, or because it is a client that stops
}

// IsClient reports whether the member has the role of a client and votes in neither group.
func (m Member) IsClient() bool { return m.Client && m.Control != Voter && m.Cache != Voter }

// Role returns the role of the member, as in api.Member.
func (m Member) Role() string {
	switch {
	case m.Control == Voter:
		return "voter"
	case m.Client:
		return "client"
	case m.Spare:
		return "non-voter"
	}
	return "joining"
}

// CompareMembers orders members for display: the voters, the nodes that are joining, the non-voters and then the clients,
// each by name in natural order.
func CompareMembers(a, b Member) int {
	rank := func(m Member) int { return slices.Index([]string{"voter", "joining", "non-voter", "client"}, m.Role()) }
	return cmp.Or(cmp.Compare(rank(a), rank(b)), natural.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
}

// Network connects a host to the hosts of the other nodes. [cluster.Cluster] implements it.
type Network interface {
	Members() []cluster.Member
	Changed() <-chan struct{}
	Handle(kind cluster.FrameKind, h cluster.Handler)
	Call(ctx context.Context, to string, kind cluster.FrameKind, payload []byte) ([]byte, error)
	Send(to string, kind cluster.FrameKind, payload []byte)
}

// Group is this node's replica of a raft group. Its methods do not block.
type Group interface {
	Members() (voters, nonvoters []string)
	MemberName(id string) string
	IsClient(id string) bool
}

// peers is the part of a Host that knows the other nodes. The zero value is a standalone node without a name.
type peers struct {
	self    cluster.Member
	network Network // nil for a standalone node
	groups  []Group // the control group, then the cache group
	methods map[string]handler
}

// SetSelf identifies this node.
func (h *Host) SetSelf(self cluster.Member) { h.peers.self = self }

// SetNetwork connects h to the other nodes. A standalone node does not call it.
func (h *Host) SetNetwork(network Network) {
	h.peers.network = network
	network.Handle(cluster.KindRPC, h.serve)
}

// SetGroups supplies the raft groups.
func (h *Host) SetGroups(control, cache Group) { h.peers.groups = []Group{control, cache} }

// ID returns the ID of this node.
func (h *Host) ID() string { return h.peers.self.ID }

// Gossiped returns the nodes that gossip knows, including this one and those that are down or were removed. The slice
// must not be modified.
func (h *Host) Gossiped() []cluster.Member {
	if h.peers.network == nil {
		self := h.peers.self
		self.Alive = true
		return []cluster.Member{self}
	}
	return h.peers.network.Members()
}

// Members returns the live nodes, including this one, and the members of the raft groups, sorted by ID. Gossip alone is
// not enough. It remembers nodes that were removed, and does not know those that were down when this node started.
func (h *Host) Members() []Member {
	var all []Member
	for _, m := range h.Gossiped() {
		all = append(all, Member{
			ID: m.ID, Name: m.Name, Self: m.ID == h.ID(), Alive: m.Alive, Addr: m.Addr, Incarnation: m.Incarnation,
			Client: m.Meta.Client, Draining: m.Meta.Draining, Leaving: m.Meta.Leaving, Expect: m.Meta.Expect,
		})
	}

	for group, g := range h.peers.groups {
		voters, nonvoters := g.Members()
		for n, id := range slices.Concat(voters, nonvoters) {
			i := slices.IndexFunc(all, func(m Member) bool { return m.ID == id })
			if i < 0 {
				i = len(all)
				all = append(all, Member{ID: id, Name: h.Name(id), Client: g.IsClient(id)})
			}

			suffrage := Nonvoter
			if n < len(voters) {
				suffrage = Voter
			}

			if group == 0 {
				all[i].Control = suffrage
			} else {
				all[i].Cache = suffrage
			}
		}
	}

	markSpares(all)
	slices.SortFunc(all, func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
	return slices.DeleteFunc(all, func(m Member) bool { return !m.Alive && m.Control == Absent && m.Cache == Absent })
}

// LiveMembers returns the members that gossip considers reachable, including this node, sorted by ID.
func (h *Host) LiveMembers() []Member {
	return slices.DeleteFunc(h.Members(), func(m Member) bool { return !m.Alive })
}

// Changed returns a channel that is closed when gossip next changes a member. It is nil for a standalone node.
func (h *Host) Changed() <-chan struct{} {
	if h.peers.network == nil {
		return nil
	}
	return h.peers.network.Changed()
}

// Name returns the name of the node id, which may have been removed, or id itself if the name is unknown.
func (h *Host) Name(id string) string {
	for _, m := range h.Gossiped() {
		if m.ID == id {
			return m.Name
		}
	}
	for _, g := range h.peers.groups {
		if name := g.MemberName(id); name != "" {
			return name
		}
	}
	return id
}
