package cachefsm

import (
	"context"
	"slices"
	"sync"
	"time"
)

// WithoutQuorum returns the time since this node's last contact with a leader or with a majority of the voters. It is 0
// while a leader is known, however slow that leader is. Without Options.ProbeQuorum, only a leader counts. It is also 0
// while the state is restored in the background, so that callers do not fall back on an incomplete replica.
func (g *Group) WithoutQuorum() time.Duration {
	if g.Leader() != "" || g.loading.Load() {
		return 0
	}
	return time.Since(*g.lastQuorum.Load())
}

// Voters returns the number of voters in the last known configuration, or 1 if there is none.
func (g *Group) Voters() int {
	voters, _ := g.Members()
	return max(len(voters), 1)
}

// noteQuorum records a contact with a leader or a majority, unless a later one is known.
func (g *Group) noteQuorum(at time.Time) {
	for {
		last := g.lastQuorum.Load()
		if last != nil && !at.After(*last) || g.lastQuorum.CompareAndSwap(last, &at) {
			return
		}
	}
}

// maxUnprobed is how much of the time before the first probe counts as time without a quorum. After a pause of the
// process, or with a long raft timeout, the last contact is old although a majority may be reachable.
const maxUnprobed = time.Second

// suspectLeader records the last contact with a leader that has become silent, or that raft has dropped.
func (g *Group) suspectLeader(leader string) {
	if leader == g.o.ID {
		g.noteQuorum(time.Now().Add(-g.o.Timeout)) // a leader steps down one lease after its last contact with a majority
	} else {
		g.noteQuorum(g.raft.LastContact())
	}
	if !g.suspecting.Load() {
		g.noteQuorum(time.Now().Add(-maxUnprobed))
		g.suspecting.Store(true)
	}
}

// probeQuorum queries the voters while the leader is silent or unknown, to tell an election from a lost quorum. Rounds
// overlap, so that one that waits for unreachable voters does not delay the next.
func (g *Group) probeQuorum(ctx context.Context) {
	for ctx.Err() == nil {
		v := g.view.Load()
		silent := v.leader != "" && v.leader != g.o.ID && time.Since(g.raft.LastContact()) > g.o.Timeout/2
		if silent {
			g.suspectLeader(v.leader)
		}
		if silent || v.leader == "" {
			g.rpcs.Go(func() {
				if g.reachesMajority(ctx, &g.rpcs) {
					g.noteQuorum(time.Now())
				}
			})
		} else {
			g.suspecting.Store(false)
		}
		select {
		case <-time.After(min(g.o.Timeout, time.Second) / 2):
		case <-v.changed:
		case <-ctx.Done():
		}
	}
}

// reachesMajority reports whether a majority of the voters, including this node if it is one, reply to a query. The
// queries run in wg.
func (g *Group) reachesMajority(ctx context.Context, wg *sync.WaitGroup) bool {
	voters, _ := g.Members()
	missing := len(voters)/2 + 1
	if slices.Contains(voters, g.o.ID) {
		missing--
	}
	if missing == 0 || g.o.RPC == nil {
		return missing == 0
	}
	others := slices.DeleteFunc(voters, func(id string) bool { return id == g.o.ID })
	ctx, cancel := context.WithTimeout(ctx, 2*g.o.Timeout)
	defer cancel()
	replied := make(chan bool, len(others))
	for _, id := range others {
		wg.Go(func() {
			_, err := g.queryTerm(ctx, id)
			replied <- err == nil
		})
	}
	for pending := len(others); missing > 0 && missing <= pending; pending-- {
		if <-replied {
			missing--
		}
	}
	return missing == 0
}
