package cachefsm

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestWithoutQuorumGrowsOnlyInAMinority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, func(o *Options) { o.ProbeQuorum = true })
		time.Sleep(time.Minute) // the time with a leader must not count afterwards
		isolated := r.waitLeader()
		r.w.isolate(isolated.id)

		for elapsed := time.Duration(0); elapsed < 8*time.Second; elapsed += 10 * time.Millisecond {
			for id, n := range r.nodes {
				if d := n.g.WithoutQuorum(); d > elapsed+300*time.Millisecond || n != isolated && d > time.Second {
					t.Fatalf("%v after isolating %s: %s has been without a quorum for %v", elapsed, isolated.id, id, d)
				}
			}
			time.Sleep(10 * time.Millisecond)
		}

		if d, voters := isolated.g.WithoutQuorum(), isolated.g.Voters(); d < 5*time.Second || voters != 3 {
			t.Errorf("the isolated node has been without a quorum of %d voters for %v", voters, d)
		}
		r.w.heal()
		eventually(t, "the node has a quorum again", func() bool { return isolated.g.WithoutQuorum() == 0 })
	})
}

func TestWithoutQuorumStaysLowDuringASlowElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t, func(o *Options) { o.ProbeQuorum, o.Timeout = true, 20*time.Second })
		n1 := r.start("n1")
		r.start("n2")
		if err := n1.g.Bootstrap([]string{"n1", "n2", "n3"}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Second)
		if leader, d := n1.g.Leader(), n1.g.WithoutQuorum(); leader != "" || d > time.Second {
			t.Errorf("leader %q, without a quorum for %v; want no leader and at most 1s", leader, d)
		}
	})
}
