package cachefsm

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/internal/probe"
	"github.com/cohortd/cohort/cachefsm/internal/store"
)

func signalsOf(t *testing.T, leader *testNode, id string) FollowerSignals {
	t.Helper()
	s := leader.g.Signals()
	for _, f := range s.Followers {
		if f.ID == id {
			return f
		}
	}
	t.Fatalf("%s reports no follower %s: %+v", leader.id, id, s)
	return FollowerSignals{}
}

func wantAllReplicating(t *testing.T, leader *testNode) {
	t.Helper()
	s := leader.g.Signals()
	if len(s.Followers) != 2 || s.Disk.Stalled {
		t.Fatalf("signals = %+v, want two followers and a working disk", s)
	}
	for _, f := range s.Followers {
		if !f.Voter || f.Lag != 0 || f.Match != s.LastIndex || f.Stalled > time.Second || f.LastContact > time.Second {
			t.Fatalf("follower = %+v, want a voter that is up to date at index %d", f, s.LastIndex)
		}
	}
}

func TestSignalsShowFollowerThatAnswersOnlyHeartbeats(t *testing.T) {
	type fixture struct {
		*testCluster
		disks map[string]*stallableDisk
	}

	blackHole := func(r fixture, id string, on bool) {
		r.w.change(func() {
			if r.w.maxWrite = nil; on {
				r.w.maxWrite = map[string]int{id: 1400}
			}
		})
	}

	for name, c := range map[string]struct {
		fault  func(r fixture, id string, on bool)
		writes uint64
	}{
		"hung disk":            {func(r fixture, id string, on bool) { r.disks[id].setStalled(on) }, 3},
		"MTU black hole":       {blackHole, 3},
		"MTU black hole, idle": {blackHole, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disks := map[string]*stallableDisk{}
				r := fixture{startCluster(t, 3, func(o *Options) { withStallableDisks(disks)(o); o.ProbeIdle = true }), disks}
				leader, f := r.waitLeader(), r.follower()
				term := leader.g.Signals().Term
				time.Sleep(10 * time.Second)
				wantAllReplicating(t, leader)

				c.fault(r, f.id, true)
				defer c.fault(r, f.id, false)
				for range c.writes {
					r.do(leader.id, cache.Math("c", strings.Repeat("k", 2000), cache.Inc, 1, 0))
				}

				time.Sleep(probe.PathInterval + ReplicationStallThreshold + time.Second)
				if got := signalsOf(t, leader, f.id); got.Stalled <= ReplicationStallThreshold || got.Lag != c.writes || got.LastContact > time.Second {
					t.Errorf("follower = %+v, want it stalled but in contact, with a lag of %d", got, c.writes)
				}
				if err := leader.g.TransferTo(r.ctx(time.Minute), f.id, "test"); err == nil {
					t.Error("leadership was transferred to the stalled follower")
				}

				c.fault(r, f.id, false)
				time.Sleep(10 * time.Second)
				wantAllReplicating(t, leader)
				if got := leader.g.Signals().Term; got != term {
					t.Errorf("the term changed from %d to %d", term, got)
				}
			})
		})
	}
}

func TestSignalsShowUnreachableFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, func(o *Options) { o.ProbeIdle = true })
		leader, f := r.waitLeader(), r.follower()
		r.w.isolate(f.id)
		time.Sleep(6 * time.Second)
		if got := signalsOf(t, leader, f.id); got.Stalled < 6*time.Second || got.LastContact < 6*time.Second {
			t.Errorf("follower = %+v, want no contact and no progress for 6s", got)
		}
	})
}

func TestSignalsOfLeaderWithHungDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disks := map[string]*stallableDisk{}
		r := startCluster(t, 3, withStallableDisks(disks))
		old := r.waitLeader()
		disks[old.id].setStalled(true)
		defer disks[old.id].setStalled(false)
		go func() { _, _ = old.g.Do(r.ctx(time.Minute), inc("k")) }()
		time.Sleep(3 * time.Second)
		if s := old.g.Signals(); s.Leading || s.Leader != "" || !s.Disk.Stalled || s.Disk.SyncAge != 3*time.Second {
			t.Errorf("signals = %+v, want no leader and a sync that has hung for 3s", s)
		}
	})
}

func TestSignalsReportSyncLatency(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 1, func(o *Options) {
			o.faults = func(d *store.Backends) { d.LogStore = slowDisk{d.LogStore, d.StableStore, 30 * time.Millisecond} }
		})
		for range 4 {
			r.do("n1", inc("k"))
		}
		if got, want := r.nodes["n1"].g.Disk(), (DiskSignals{SyncLatency: 30 * time.Millisecond}); got != want {
			t.Errorf("disk = %+v, want %+v", got, want)
		}
	})
}

func TestLeaderBehindMTUBlackHoleIsReplaced(t *testing.T) {
	for name, limit := range map[string]time.Duration{"idle": 20 * time.Second, "large write": probe.ResignAfter} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := startCluster(t, 3, func(o *Options) { o.ProbeIdle = true })
				old := r.waitLeader()
				r.w.change(func() { r.w.maxWrite = map[string]int{old.id: 1400} })
				if name != "idle" {
					go func() { _, _ = old.g.Do(r.ctx(time.Second), inc(strings.Repeat("k", 2000))) }()
				}

				for start := time.Now(); r.leader() == old; time.Sleep(100 * time.Millisecond) {
					if time.Since(start) > limit {
						t.Fatalf("%s still leads after %v", old.id, limit)
					}
				}
				r.waitLeader()
			})
		})
	}
}

// The former leader has the longest log, so it can win the next election. It then cannot commit anything in its term.
func TestReelectedLeaderBehindMTUBlackHoleIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, func(o *Options) { o.ProbeIdle = true })
		old := r.waitLeader()
		term, _ := old.g.Leading()
		r.w.change(func() { r.w.maxWrite = map[string]int{old.id: 1400} })
		go func() { _, _ = old.g.Do(r.ctx(time.Second), inc(strings.Repeat("k", 2000))) }()
		time.Sleep(time.Second)

		if err := old.g.timeoutNow(old.id); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the leader is elected again", func() bool {
			view := old.g.view.Load() // waitLeader reads the view, which follows raft's term a moment later
			return view.leader == old.id && view.term > term
		})
		if r.waitLeader() == old {
			t.Errorf("%s still leads", old.id)
		}
	})
}

// Small entries still commit, so only the lost probes reveal the fault in the leader's second term.
func TestIdleLeaderBehindMTUBlackHoleIsReplacedAgainAfterReelection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, func(o *Options) { o.ProbeIdle = true })
		old := r.waitLeader()
		r.w.change(func() { r.w.maxWrite = map[string]int{old.id: 1400} })
		time.Sleep(20 * time.Second)
		if r.waitLeader() == old {
			t.Fatalf("%s still leads", old.id)
		}
		if err := old.g.Campaign(); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the leader is elected again", func() bool { return r.leader() == old })

		time.Sleep(20 * time.Second)
		if r.waitLeader() == old {
			t.Errorf("%s still leads in its second term", old.id)
		}
	})
}

// A successor that is elected before any heartbeat timeout expires does not compete with the former leader. The
// nomination must use an established connection, because the handshake of a new one is lost.
func TestLeaderBehindMTUBlackHoleNominatesSuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, func(o *Options) { o.ProbeIdle = true })
		old := r.waitLeader()
		r.w.change(func() {
			r.w.maxWrite = map[string]int{old.id: 1400}
			r.w.largeHandshakes = true
		})
		resigned := &old.g.trans.(*raftTransport).followers.ResignedTerm

		for start := time.Now(); resigned.Load() == 0; time.Sleep(old.g.o.Timeout / 10) {
			if time.Since(start) > 20*time.Second {
				t.Fatalf("%s did not step down", old.id)
			}
		}

		// The successor cannot connect to the former leader, which may therefore still consider itself the leader.
		time.Sleep(old.g.o.Timeout / 4)
		for _, m := range r.nodes {
			if _, leading := m.g.Leading(); leading && m != old {
				return
			}
		}
		t.Error("no other node leads right after the step-down")
	})
}

func TestLostProbesDoNotStopSmallWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, func(o *Options) { o.ProbeIdle = true })
		leader := r.waitLeader()
		r.w.setLatency(20 * time.Millisecond) // heartbeats and appends overlap, so each has a pooled connection
		time.Sleep(10 * time.Second)
		r.w.change(func() { r.w.maxWrite, r.w.largeHandshakes = map[string]int{"n1": 1400, "n2": 1400, "n3": 1400}, true })
		time.Sleep(time.Minute) // the leader steps down three times, and only it has the connections to be elected
		term := r.waitLeader().g.Signals().Term
		time.Sleep(30 * time.Second)

		if s := leader.g.Signals(); !s.Leading || s.Term != term {
			t.Fatalf("signals = %+v, want the leader of term %d", s, term)
		}
		r.do(leader.id, inc("k"))
	})
}
