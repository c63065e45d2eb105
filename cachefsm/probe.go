package cachefsm

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"
)

// An idle group writes nothing and sends only small packets, so a hung disk or a path that drops full-size packets
// would go unnoticed until the group is needed. The probes in this file exercise both.
const (
	probeInterval = 3 * time.Second
	pathProbeSize = 10 << 10 // larger than a jumbo frame
	diskProbeFile = "probe"

	// probeResignAfter is how long probes are lost before the leader steps down. The health report names it first.
	probeResignAfter = ReplicationStallThreshold + 2*time.Second
	// A node steps down for lost probes alone at most maxProbeResigns times in probeResignInterval. If every path has
	// the fault, no other leader is better, and small entries still commit. Once is not enough, because the node may be
	// elected again.
	maxProbeResigns     = 3
	probeResignInterval = 10 * time.Minute
)

// probeDisk syncs a small file whenever raft has written nothing for probeInterval.
func (g *Group) probeDisk(ctx context.Context) {
	d := g.disk
	tick := time.NewTicker(probeInterval)
	defer tick.Stop()
	for writes := d.latency.count(); ; {
		var done chan struct{}
		select {
		case done = <-g.probeNow:
		case <-tick.C:
			if now := d.latency.count(); now != writes {
				writes = now
				continue
			}
		case <-ctx.Done():
			return
		}
		start := max(time.Since(d.opened), 1)
		d.probeStart.Store(int64(start))
		err := d.syncProbeFile()
		d.probeStart.Store(0)
		d.probeLatency.Store(int64(time.Since(d.opened) - start))
		if err != nil { // the file holds no state; a failed raft write stops the group
			g.log.Debug("disk probe failed", "err", err)
		}
		if done != nil {
			close(done)
		}
	}
}

// ErrDiskStalled means that a write to the local disk hangs.
var ErrDiskStalled = errors.New("the disk is stalled")

// CheckDisk probes the disk now, and returns ErrDiskStalled if the probe or another write hangs. Unlike Disk, it detects
// a stall that has only just begun. It requires Options.ProbeIdle, and does not probe unless Run is running.
func (g *Group) CheckDisk(ctx context.Context) error {
	tick := time.NewTicker(stallThreshold / 10)
	defer tick.Stop()
	request, done := g.probeNow, make(chan struct{})
	for !g.disk.isStalled() {
		select {
		case request <- done:
			request = nil
		case <-done:
			return nil
		case <-tick.C:
			if request != nil && g.disk.syncAge() == 0 {
				return nil // Run has not started or has returned
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return ErrDiskStalled
}

func (d *raftStorage) syncProbeFile() error {
	if d.beforeWrite != nil {
		d.beforeWrite()
	}
	if d.dir == "" {
		return nil
	}
	f, err := os.OpenFile(filepath.Join(d.dir, diskProbeFile), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write([]byte{'\n'})
	return errors.Join(err, f.Sync(), f.Close())
}

// probePaths makes the leader send each follower a request that needs full-size packets: every probeInterval, and more
// often while the follower does not answer. It also makes a leader that reaches no majority step down.
func (g *Group) probePaths(ctx context.Context, t *raftTransport) {
	// The probes have their own connections. A lost probe ruins its connection, and behind an MTU black hole the TLS
	// handshake of a new one fails too, so sharing raft's connections would stop heartbeats and small entries.
	probes := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: dialOnlyLayer{g.layer, make(chan struct{})}, MaxPool: 1, Timeout: 4 * g.o.Timeout, Logger: newRaftLogger(g.log),
	})
	defer probes.Close()
	var resigned [maxProbeResigns]time.Time // the latest step-downs, oldest first
	tick := time.NewTicker(probeInterval / 3)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		// Not Leading: a leader that cannot replicate the end of its log never completes the barrier of its term.
		term := g.raft.CurrentTerm()
		if g.raft.State() != raft.Leader {
			continue
		}
		members := g.raft.GetConfiguration().Configuration().Servers
		t.followers.retain(members)
		countProbes := resigned[0].IsZero() || time.Since(resigned[0]) > probeResignInterval
		if t.followers.cannotReachMajority(members, g.o.ID, term, countProbes) && t.resignedTerm.Swap(term) != term {
			copy(resigned[:], resigned[1:])
			resigned[maxProbeResigns-1] = time.Now()
			g.log.Warn("raft leader cannot replicate to a majority although heartbeats succeed; stepping down", "term", term)
			g.nominate(t.followers.bestSuccessor(members, g.o.ID, term))
		}
		for _, m := range members {
			if string(m.ID) != g.o.ID && t.followers.beginProbe(m.ID, term) {
				g.rpcs.Go(func() { t.followers.endProbe(m.ID, term, sendPathProbe(probes, g.o.ID, m) == nil) })
			}
		}
	}
}

// nominate makes the voter id, if it is not "", start an election at once. Without this head start, a leader that has
// stepped down often wins the next election, because its log is the longest. Unlike TransferTo, nominate does not wait
// for the voter to catch up; the entries that a majority lacks are not committed.
func (g *Group) nominate(id string) {
	if id == "" {
		return
	}
	g.rpcs.Go(func() {
		if err := retryOnBrokenConn(func() error { return g.timeoutNow(id) }); err != nil {
			g.log.Debug("failed to nominate the next raft leader", "voter", g.o.NodeName(id), "err", err)
		}
	})
}

// bestSuccessor returns the voter other than self that has stored the most entries, among those that still reply to
// heartbeats, or "" if there is none.
func (t *followerTracker) bestSuccessor(members []raft.Server, self string, term uint64) (best string) {
	var bestMatch uint64
	for _, m := range members {
		if m.Suffrage != raft.Voter || string(m.ID) == self {
			continue
		}
		t.update(m.ID, term, func(s *followerState) {
			if time.Since(s.contact) < probeInterval && (best == "" || s.match > bestMatch) {
				best, bestMatch = string(m.ID), s.match
			}
		})
	}
	return best
}

// sendPathProbe sends a padded AppendEntries request of term 0, which every version of raft rejects without any effect.
// The padding is in a field that raft ignores if the header has an address.
func sendPathProbe(t raft.Transport, self string, to raft.Server) error {
	args := &raft.AppendEntriesRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(self), Addr: []byte(self)},
		//lint:ignore SA1019 the deprecated field is only padding
		Leader: make([]byte, pathProbeSize),
	}
	return retryOnBrokenConn(func() error {
		return t.AppendEntries(to.ID, to.Address, args, &raft.AppendEntriesResponse{})
	})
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

// beginProbe reports whether a path probe is due, and if so records its start. Only a follower that has accepted an
// append is probed: its term is above 0.
func (t *followerTracker) beginProbe(id raft.ServerID, term uint64) (due bool) {
	t.update(id, term, func(s *followerState) {
		due = s.match > 0 && !s.probing && (!s.unanswered.IsZero() || time.Since(s.probed) >= probeInterval*9/10) // ticks are not exact
		if !due {
			return
		}
		s.probing, s.probed = true, time.Now()
		if s.unanswered.IsZero() {
			s.unanswered = s.probed
		}
	})
	return due
}

func (t *followerTracker) endProbe(id raft.ServerID, term uint64, answered bool) {
	t.update(id, term, func(s *followerState) {
		s.probing = false
		if answered {
			s.unanswered = time.Time{}
		}
	})
}

// cannotReachMajority reports whether the leader self has had no working path to a majority for several seconds because
// appends, or probes if countProbes is set, are lost while heartbeats succeed. raft would keep such a leader for ever,
// although the fault may be its own. Behind an MTU black hole, it neither commits nor receives large writes.
func (t *followerTracker) cannotReachMajority(members []raft.Server, self string, term uint64, countProbes bool) bool {
	voters, stalled, lost := 0, 0, false
	for _, m := range members {
		if m.Suffrage != raft.Voter {
			continue
		}
		if voters++; string(m.ID) == self {
			continue
		}
		t.update(m.ID, term, func(s *followerState) {
			if countProbes && !s.unanswered.IsZero() && time.Since(s.unanswered) > probeResignAfter {
				stalled, lost = stalled+1, true
			} else if time.Since(s.progress) > ReplicationStallThreshold {
				stalled++
				lost = lost || s.lost
			}
		})
	}
	return lost && voters-stalled <= voters/2
}
