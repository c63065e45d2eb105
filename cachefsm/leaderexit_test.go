package cachefsm

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestLeaderExitIsDetectedBeforeTheTimeout(t *testing.T) {
	for _, n := range []int{3, 5} {
		t.Run(fmt.Sprint(n, " voters"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := startCluster(t, n, func(o *Options) { o.DetectLeaderExit = true })
				r.w.setLatency(2 * time.Millisecond)
				leader, follower := r.waitLeader(), r.follower()
				term, _ := leader.g.Leading()
				r.do(follower.id, inc("k"))
				start := time.Now()
				r.exit(leader)

				if res := r.do(follower.id, inc("k")); res.Num != 2 {
					t.Errorf("increment after the exit = %+v, want 2", res)
				}
				if d := time.Since(start); d > 500*time.Millisecond {
					t.Errorf("the next write took %v, want at most half of the timeout", d)
				}
				if now := follower.g.raft.CurrentTerm(); now != term+1 {
					t.Errorf("term = %d, want %d after one election", now, term+1)
				}
			})
		})
	}
}

// exit closes a node's connections and refuses new ones at once, without a leadership transfer.
func (c *testCluster) exit(m *testNode) {
	c.w.change(func() { delete(c.w.hosts, m.id) })
	if err := m.g.Close(); err != nil {
		c.t.Fatal(err)
	}
	m.cancel()
	<-m.done
	delete(c.nodes, m.id)
}

// refusingRPC refuses the calls to n1 while refuse is set.
type refusingRPC struct {
	RPCClient
	refuse *atomic.Bool
}

func (c refusingRPC) Call(ctx context.Context, to string, kind uint8, payload []byte) ([]byte, error) {
	if to == "n1" && c.refuse.Load() {
		return nil, syscall.ECONNREFUSED
	}
	return c.RPCClient.Call(ctx, to, kind, payload)
}

func TestRunningLeaderIsNotTakenForExited(t *testing.T) {
	for _, c := range []struct {
		name            string
		silent, refused []string // the followers that receive nothing from the leader, and those that it refuses
	}{
		{"one follower suspects it", []string{"n2"}, []string{"n2"}},
		{"silent for all and refuses one", []string{"n2", "n3"}, []string{"n2"}},
		{"silent for one and refuses all", []string{"n2"}, []string{"n2", "n3"}},
		{"silent for all", []string{"n2", "n3"}, nil},
		{"refuses all", nil, []string{"n2", "n3"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var refuse atomic.Bool
				r := startCluster(t, 3, func(o *Options) {
					o.DetectLeaderExit = true
					if slices.Contains(c.refused, o.ID) {
						o.RPC = refusingRPC{o.RPC, &refuse}
					}
				})

				r.transfer("n1")
				r.waitSameIndex() // so that n2 is the best candidate
				term, _ := r.nodes["n1"].g.Leading()
				refuse.Store(true)
				for _, id := range c.silent {
					r.w.blockOneWay("n1", id)
				}

				time.Sleep(700 * time.Millisecond) // less than raft's own timeout
				r.w.heal()
				time.Sleep(time.Second)
				if now, leading := r.nodes["n1"].g.Leading(); !leading || now != term {
					t.Errorf("Leading() = %d, %v; want %d, true", now, leading, term)
				}
			})
		})
	}
}
