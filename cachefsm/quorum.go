package cachefsm

import (
	"context"
	"slices"
	"time"
)

// WithoutQuorum returns how long this node has had neither a leader nor replies from a majority of the voters. It is 0
// while a leader is known, however slow that leader is. Without Options.ProbeQuorum, only a leader counts.
func (g *Group) WithoutQuorum() time.Duration {
	if g.Leader() != "" {
		return 0
	}
	return time.Since(*g.lastQuorum.Load())
}

// Voters returns the number of voters in the last known configuration, or 1 if there is none.
func (g *Group) Voters() int {
	voters, _ := g.Members()
	return max(len(voters), 1)
}

func (g *Group) noteQuorum() { g.lastQuorum.Store(new(time.Now())) }

// probeQuorum queries the voters while there is no leader, to tell a slow election from a lost quorum. Rounds overlap,
// so that one that waits for unreachable voters does not delay the next.
func (g *Group) probeQuorum(ctx context.Context) {
	for ctx.Err() == nil {
		v := g.view.Load()
		var next <-chan time.Time
		if v.leader == "" {
			g.rpcs.Go(func() {
				if g.reachesMajority(ctx) {
					g.noteQuorum()
				}
			})
			next = time.After(min(g.o.Timeout, time.Second) / 2)
		}
		select {
		case <-next:
		case <-v.changed:
		case <-ctx.Done():
		}
	}
}

// reachesMajority reports whether a majority of the voters, including this node if it is one, reply to a query.
func (g *Group) reachesMajority(ctx context.Context) bool {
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
		g.rpcs.Go(func() {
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
