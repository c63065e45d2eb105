package cachefsm

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// A leader replicates over connections that it opens itself, so raft keeps a leader that accepts no connections. No
// other node can then forward a write or renew a lease. The leader therefore asks the voters to call it back.
const (
	// callbackTimeouts is how many raft timeouts a voter keeps trying. In the control group, the leadership then moves
	// before a lease with the default timing is lost.
	callbackTimeouts = 3
	// inboundTransferInterval limits how often a node gives up the leadership, in case every leader has the fault.
	inboundTransferInterval = 10 * time.Second
)

// callbackRequest is a frame of kind FrameKinds.Term.
var callbackRequest = []byte{op.Version, 1}

// The one-byte replies to callbackRequest.
const (
	callbackNoComplaint = 0
	callbackUnreachable = 1 // the voter cannot reach the caller, but reaches a majority, so it could lead
)

// probeInbound transfers the leadership when a majority of the voters cannot reach this leader. The node does not win
// it back: it no longer receives entries, and voters that have a leader reject its pre-votes.
func (g *Group) probeInbound(ctx context.Context) {
	for pause := g.o.Timeout; ; {
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
		pause = g.o.Timeout
		term, leading := g.Leading()
		if !leading {
			continue
		}
		for _, id := range g.majorityCutOff(ctx) {
			if now, _ := g.Leading(); now != term {
				break
			}
			if err := g.TransferTo(ctx, id); err != nil {
				g.log.Debug("failed to transfer the leadership of an unreachable leader", "err", err)
				continue
			}
			g.log.Warn("a majority of the voters cannot connect to this raft leader; transferred the leadership", "to", g.o.NodeName(id))
			pause = inboundTransferInterval
			break
		}
	}
}

// majorityCutOff returns voters that cannot reach this node, if they are a majority, and otherwise nil. Fewer could not
// elect a leader among themselves.
func (g *Group) majorityCutOff(ctx context.Context) (cutOff []string) {
	voters, _ := g.Members()
	quorum := len(voters)/2 + 1
	others := slices.DeleteFunc(voters, func(id string) bool { return id == g.o.ID })
	if len(others) < quorum {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*callbackTimeouts*g.o.Timeout)
	defer cancel()
	complaints := make(chan string, len(others))
	for _, id := range others {
		g.rpcs.Go(func() {
			if b, err := g.o.RPC.Call(ctx, id, g.o.Kinds.Term, callbackRequest); err == nil && slices.Equal(b, []byte{callbackUnreachable}) {
				complaints <- id
			} else {
				complaints <- ""
			}
		})
	}
	for pending := len(others); len(cutOff)+pending >= quorum; pending-- {
		if id := <-complaints; id != "" {
			cutOff = append(cutOff, id)
		}
		if len(cutOff) == quorum {
			return cutOff
		}
	}
	return nil
}

// callBack serves a callbackRequest from leader.
func (g *Group) callBack(ctx context.Context, leader string) byte {
	if g.o.RPC == nil || g.reaches(ctx, leader) {
		return callbackNoComplaint
	}
	var queries sync.WaitGroup // not g.rpcs: a handler may run after Run has returned
	defer queries.Wait()
	if g.reachesMajority(ctx, &queries) {
		return callbackUnreachable
	}
	return callbackNoComplaint
}

// reaches reports whether the node id answers a query within callbackTimeouts. It retries, because a connection that
// has just broken fails at once.
func (g *Group) reaches(ctx context.Context, id string) bool {
	ctx, cancel := context.WithTimeout(ctx, callbackTimeouts*g.o.Timeout)
	defer cancel()
	for {
		if _, err := g.queryTerm(ctx, id); err == nil {
			return true
		}
		select {
		case <-time.After(fastRetryInterval):
		case <-ctx.Done():
			return false
		}
	}
}
