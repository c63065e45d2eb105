package cachefsm

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/cachefsm/internal/probe"
	"github.com/cohortd/cohort/cachefsm/internal/store"
)

// newProber connects a probe.Prober to the group. raft must have started.
func (g *Group) newProber() *probe.Prober {
	p := &probe.Prober{
		ID: g.o.ID, Timeout: g.o.Timeout, Log: g.log, NodeName: g.o.NodeName, Raft: g.raft, Group: g, RPCs: &g.rpcs,
		Leader: func() (string, uint64, <-chan struct{}) {
			v := g.view.Load()
			return v.leader, v.term, v.changed
		},
		Ping: func(ctx context.Context, id string) error {
			if g.o.RPC == nil {
				return errors.ErrUnsupported
			}
			_, err := g.queryTerm(ctx, id)
			return err
		},
		Call: func(ctx context.Context, id string, query []byte) ([]byte, error) {
			return g.o.RPC.Call(ctx, id, g.o.Kinds.Term, query)
		},
		Nominate: g.nominate,
	}

	p.NoteQuorum(time.Now())
	return p
}

// probePaths runs the path probes until ctx is done.
func (g *Group) probePaths(ctx context.Context, t *raftTransport) {
	g.prober.WatchPaths(ctx, &t.followers, func(to raft.Server) error { return sendPathProbe(t.pools.probes, g.o.ID, to) })
}

// sendPathProbe sends a padded AppendEntries request of term 0, which every version of raft rejects without any effect.
// The padding is in a field that raft ignores if the header has an address.
func sendPathProbe(t raft.Transport, self string, to raft.Server) error {
	args := &raft.AppendEntriesRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(self), Addr: []byte(self)},
		//lint:ignore SA1019 the deprecated field is only padding
		Leader: make([]byte, 10<<10), // larger than a jumbo frame
	}
	return retryOnBrokenConn(func() error {
		return t.AppendEntries(to.ID, to.Address, args, &raft.AppendEntriesResponse{})
	})
}

// WithoutQuorum returns the time since this node's last contact with a leader or with a majority of the voters. It is 0
// while a leader is known, however slow that leader is. Without Options.ProbeQuorum, only a leader counts. It is also 0
// while the state is restored in the background, so that callers do not fall back on an incomplete replica.
func (g *Group) WithoutQuorum() time.Duration {
	if g.Leader() != "" || g.loading.Load() {
		return 0
	}
	return g.prober.SinceQuorum()
}

// WithoutLeader returns how long this node has known no leader. Like WithoutQuorum, it is 0 while the state is restored.
func (g *Group) WithoutLeader() time.Duration {
	v := g.view.Load()
	if v.leader != "" || g.loading.Load() {
		return 0
	}
	return time.Since(v.leaderlessSince)
}

// Voters returns the number of voters in the last known configuration, or 1 if there is none.
func (g *Group) Voters() int {
	voters, _ := g.Members()
	return max(len(voters), 1)
}

// ErrDiskStalled means that a write to the local disk hangs.
var ErrDiskStalled = store.ErrStalled

// CheckDisk probes the disk now, and returns ErrDiskStalled if a write hangs. It requires Options.ProbeIdle.
func (g *Group) CheckDisk(ctx context.Context) error { return g.disk.Check(ctx) }
