package cachefsm

import (
	"context"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/internal/sys/clock"
)

// releaseInterval is how often a node releases what it keeps for former members.
const releaseInterval = 30 * time.Second

// connPools holds the outgoing connections that are not needed for a quorum.
//
// raft keeps the idle connections to a removed member forever, each with a buffer of 256 KiB, and can only close a whole
// pool. Clients come and go, so they have a pool that can be closed without disturbing the replication to the voters.
type connPools struct {
	clients *raft.NetworkTransport

	// The path probes have their own connections. A lost probe ruins its connection, and behind an MTU black hole the TLS
	// handshake of a new one fails too, so sharing raft's connections would stop heartbeats and small entries.
	probes *raft.NetworkTransport

	mu   sync.Mutex
	used map[raft.ServerID]bool // the members that clients has been used for since it was last emptied
}

func newConnPools(layer raft.StreamLayer, timeout time.Duration, logger hclog.Logger) *connPools {
	newPool := func(size int) *raft.NetworkTransport {
		return raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
			Stream: dialOnlyLayer{layer, make(chan struct{})}, MaxPool: size, Timeout: timeout, Logger: logger,
		})
	}
	return &connPools{clients: newPool(maxPooledConns), probes: newPool(1), used: map[raft.ServerID]bool{}}
}

// forClient returns the transport for an RPC to the client id.
func (p *connPools) forClient(id raft.ServerID) *raft.NetworkTransport {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.used[id] = true
	return p.clients
}

// release closes all idle connections if one of them may lead to a former member.
func (p *connPools) release(isMember func(raft.ServerID) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for id := range p.used {
		if !isMember(id) {
			clear(p.used)
			p.clients.CloseStreams()
			p.probes.CloseStreams()
			return
		}
	}
}

func (p *connPools) close() {
	_ = p.clients.Close() // never fails
	_ = p.probes.Close()
}

// outgoing returns the transport for replication to a member.
func (t *raftTransport) outgoing(id raft.ServerID, target raft.ServerAddress) *raft.NetworkTransport {
	if _, client := parseAddress(target); client {
		return t.pools.forClient(id)
	}
	return t.NetworkTransport
}

// releaseFormerMembers periodically drops the connections and the records of removed members, until ctx is done.
func (t *raftTransport) releaseFormerMembers(ctx context.Context) {
	for clock.Sleep(ctx, releaseInterval) {
		members := t.raft.Load().GetConfiguration().Configuration().Servers
		isMember := func(id raft.ServerID) bool {
			return slices.ContainsFunc(members, func(s raft.Server) bool { return s.ID == id })
		}
		t.pools.release(isMember)

		t.mu.Lock()
		for id, failure := range t.unreachable {
			if !isMember(id) {
				close(failure.nextResult)
				delete(t.unreachable, id)
			}
		}
		maps.DeleteFunc(t.catchingUp, func(id raft.ServerID, _ catchUpProgress) bool { return !isMember(id) })
		maps.DeleteFunc(t.partLimits, func(id raft.ServerID, _ int) bool { return !isMember(id) })
		t.mu.Unlock()
	}
}

// dialOnlyLayer shares the dialer of a stream layer. It accepts no connections, and closing it leaves that layer open.
type dialOnlyLayer struct {
	raft.StreamLayer
	closed chan struct{}
}

// Accept blocks until the layer is closed.
func (l dialOnlyLayer) Accept() (net.Conn, error) {
	<-l.closed
	return nil, net.ErrClosed
}

// Close ends Accept. raft calls it once.
func (l dialOnlyLayer) Close() error {
	close(l.closed)
	return nil
}
