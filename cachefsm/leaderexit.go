package cachefsm

import (
	"context"
	"errors"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/cachefsm/op"
)

// When the leader's process exits and its machine stays up, the kernel refuses connections to the cluster port. A slow
// leader, a partition and an in-place upgrade do not have that effect, so the followers need not wait for the heartbeat
// timeout. Only the time of the election changes: raft's rules for votes still decide it.

// exitQuery is a frame of kind FrameKinds.Term that requests an exitReport.
var exitQuery = []byte{op.Version, 2}

// exitReport is a voter's reply to exitQuery. On the wire a version byte precedes the fields.
type exitReport struct {
	term uint64 // the term whose leader is silent and refuses the voter's connections, or 0
	last uint64 // the voter's last log index
}

func (r exitReport) encode() []byte {
	return op.AppendUvarint(op.AppendUvarint([]byte{op.Version}, r.term), r.last)
}

func parseExitReport(b []byte) (exitReport, error) {
	r := op.NewReader(b)
	v := r.Byte()
	report := exitReport{r.Uvarint(), r.Uvarint()}
	if v != op.Version || !r.Done() {
		return exitReport{}, errors.New("malformed leader exit report")
	}
	return report, nil
}

// exitSilence is how long the leader must be silent before a follower tests its port. raft sends a heartbeat at least
// every fifth of the timeout. It also limits the duration of each query.
func (g *Group) exitSilence() time.Duration { return g.o.Timeout / 4 }

// detectLeaderExit starts an election when a majority of the voters report that the leader's process has exited, and
// this node is the best candidate.
func (g *Group) detectLeaderExit(ctx context.Context) {
	for ctx.Err() == nil {
		v := g.view.Load()
		pause := g.exitSilence()
		if v.leader != "" && v.leader != g.o.ID {
			if pause -= time.Since(g.raft.LastContact()); pause <= 0 {
				g.campaignIfLeaderExited(ctx, v)
				pause = g.exitSilence() / 5
			}
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
}

// campaignIfLeaderExited makes one attempt to replace the silent leader of v.
func (g *Group) campaignIfLeaderExited(ctx context.Context, v *leaderView) {
	voters, _ := g.Members()
	if !slices.Contains(voters, g.o.ID) {
		return
	}
	if !g.refusesConnections(ctx, v.leader) {
		g.refusedTerm.Store(0)
		return
	}
	g.refusedTerm.Store(v.term)
	reports := g.queryExitReports(ctx, voters, v.leader)
	reports[g.o.ID] = g.exitReport() // last, because a heartbeat or a vote request may have arrived meanwhile
	if !shouldCampaign(g.o.ID, v.term, len(voters), reports) {
		return
	}
	g.log.Info("raft leader refuses connections; starting an election", "leader", g.o.NodeName(v.leader), "term", v.term)
	if err := g.Campaign(); err != nil {
		g.log.Debug("failed to start an election after the raft leader exited", "err", err)
	}
}

// shouldCampaign reports whether the voter self should replace the leader of term, given the reports by node ID. A
// majority that includes self must report the exit, because Campaign skips the pre-vote. To avoid a split vote, only
// the voter with the longest log campaigns, and the lowest ID breaks a tie.
func shouldCampaign(self string, term uint64, voters int, reports map[string]exitReport) bool {
	own, confirmed := reports[self], 0
	for id, r := range reports {
		if r.last > own.last || r.last == own.last && id < self {
			return false
		}
		if r.term == term {
			confirmed++
		}
	}
	return own.term == term && confirmed > voters/2
}

// refusesConnections reports whether this node has no connection to the node id, and a new one is refused.
func (g *Group) refusesConnections(ctx context.Context, id string) bool {
	ctx, cancel := context.WithTimeout(ctx, g.exitSilence())
	defer cancel()
	_, err := g.queryTerm(ctx, id)
	return errors.Is(err, syscall.ECONNREFUSED)
}

// queryExitReports returns the reports of the other followers among voters that reply in time, by node ID.
func (g *Group) queryExitReports(ctx context.Context, voters []string, leader string) map[string]exitReport {
	ctx, cancel := context.WithTimeout(ctx, g.exitSilence())
	defer cancel()
	var (
		calls   sync.WaitGroup
		mu      sync.Mutex
		reports = map[string]exitReport{}
	)
	for _, id := range voters {
		if id == g.o.ID || id == leader {
			continue
		}
		calls.Go(func() {
			b, err := g.o.RPC.Call(ctx, id, g.o.Kinds.Term, exitQuery)
			if err != nil {
				return
			}
			if r, err := parseExitReport(b); err == nil {
				mu.Lock()
				defer mu.Unlock()
				reports[id] = r
			}
		})
	}
	calls.Wait()
	return reports
}

// exitReport returns this node's report. A refusal counts only while the node follows that leader without contact.
func (g *Group) exitReport() exitReport {
	r := exitReport{last: g.raft.LastIndex()}
	term := g.refusedTerm.Load()
	if g.raft.State() == raft.Follower && g.raft.CurrentTerm() == term && time.Since(g.raft.LastContact()) >= g.exitSilence() {
		r.term = term
	}
	return r
}
