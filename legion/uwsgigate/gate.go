// Package uwsgigate makes uWSGI's legion election a condition of lordship. It implements [legion.Gate] with a member of
// that election, so that neither the lease code nor the protocol code depends on the other.
//
// A node without a cluster port commits its leases alone. The same Gate then leaves the decision to uWSGI's election,
// while the lease still ties the daemons to a running node.
package uwsgigate

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"

	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion"
	"github.com/cohortd/cohort/legion/uwsgilegion"
)

// Deps holds the dependencies of a Gate.
type Deps struct {
	Node  string // name of this node
	Clock clock.Clock
	Log   *slog.Logger
	// InCluster reports whether the named node is or was in this node's cluster. It is nil without a cluster port.
	InCluster func(node string) bool
	// ListenPacket opens the socket. If it is nil, the host's network is used.
	ListenPacket func(addr string) (net.PacketConn, error)
}

// Gate is this node's member of one uWSGI legion. It is safe for concurrent use.
type Gate struct {
	cfg    Config
	deps   Deps
	member *uwsgilegion.Member
}

// Open binds the legion's address. resume is the result of Export before a reload, or nil.
func Open(cfg Config, deps Deps, resume *uwsgilegion.State) (*Gate, error) {
	c, err := cfg.member(deps.Node)
	if err != nil {
		return nil, fmt.Errorf("legion %s: %w", cfg.Legion, err)
	}
	if resume != nil {
		c.Valor = resume.Valor
	}
	m, err := uwsgilegion.Open(c, uwsgilegion.Deps{Clock: deps.Clock, Log: deps.Log, ListenPacket: deps.ListenPacket}, resume)
	if err != nil {
		return nil, fmt.Errorf("legion %s: %w", cfg.Legion, err)
	}
	return &Gate{cfg: cfg, deps: deps, member: m}, nil
}

// Run takes part in the election until ctx is done. It then announces that this node has left, so ctx must outlast the
// lord's daemons.
func (g *Gate) Run(ctx context.Context, ready func()) error {
	g.deps.Log.Warn("legion uses uWSGI's protocol", "legion", g.cfg.Legion, "addr", g.cfg.Addr, "warning", Warning(g.deps.InCluster != nil))
	ready()
	return g.member.Run(ctx)
}

// Close releases the socket of a Gate that was not run. After Run it has no effect.
func (g *Gate) Close() { _ = g.member.Close() } // fails only if Run has closed the socket

// Keep makes Run return without leaving the election, for a reload.
func (g *Gate) Keep() { g.member.Keep() }

// Export returns the state for the next binary. Run must have returned.
func (g *Gate) Export() *uwsgilegion.State { return new(g.member.Export()) }

// Report implements legion.Gate.
func (g *Gate) Report(c legion.Candidacy) {
	g.member.SetLord(c.Active)
	g.member.SetValor(int(c.Valor))
}

// State implements legion.Gate.
func (g *Gate) State() legion.GateState {
	v := g.member.View()
	names := map[string]string{v.UUID: g.deps.Node}
	for _, p := range v.Peers {
		names[p.UUID] = p.Name
	}

	// Elected remains true while the members disagree. That keeps a lord in place, but must not start one: another member
	// could be elected with the vote that this node announced last.
	unanimous := v.Quorate && v.Candidate.UUID == v.UUID && v.VoteSent
	s := legion.GateState{
		MayStart: v.Elected && unanimous && !v.UWSGILord && !v.CohortLord, MayStay: v.Elected,
		Vote: names[v.Candidate.UUID], Votes: v.Votes, Quorum: max(g.cfg.Quorum, 1), Quorate: v.Quorate,
	}
	if !s.MayStart {
		s.Reason = waitReason(v, s)
	}

	for _, p := range v.Peers {
		if p.Cohort && g.deps.InCluster != nil && g.deps.InCluster(p.Name) {
			continue
		}
		host, _, _ := net.SplitHostPort(p.Addr) // the source address of a datagram always has a port
		s.Members = append(s.Members, legion.ExternalMember{
			ID: p.UUID, Name: p.Name, Host: host, Valor: int64(p.Valor), Lord: p.Lord, Vote: names[p.Vote.UUID], Scroll: p.Scroll, Age: p.Age,
		})
	}
	return s
}

// waitReason explains to the operator why this node may not become lord.
func waitReason(v uwsgilegion.View, s legion.GateState) string {
	claim := slices.IndexFunc(v.Peers, func(p uwsgilegion.Peer) bool { return p.Lord })
	switch {
	case !v.PeersKnown:
		return "this node is still listening for the other members of uWSGI's election"
	case claim >= 0:
		return v.Peers[claim].Name + " still claims to be lord in uWSGI's election"
	case v.Votes == 0 || !v.VoteSent:
		return "the members of uWSGI's election do not agree yet"
	case !v.Quorate:
		return fmt.Sprintf("uWSGI's election has %d of the %d required votes", s.Votes, s.Quorum)
	case v.Elected:
		return "waiting for the daemons of the previous lord to stop"
	}
	return "uWSGI's election chose " + cmp.Or(s.Vote, "no member")
}
