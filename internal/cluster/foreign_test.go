package cluster

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"
)

// foreignPair is a sole voter, and a node of a larger cluster behind its join name.
type foreignPair struct {
	*testCluster
	ours, theirs *testNode
	noQuorum     atomic.Bool // of theirs
}

func startForeignPair(w *testCluster) *foreignPair {
	p := &foreignPair{testCluster: w}
	p.resolveTo(ipOf(2))
	w.seed = nil
	p.theirs = w.node(2, withClusterID("theirs"))
	p.theirs.SetVoterStatus(func() VoterStatus { return VoterStatus{Voters: 3, IsVoter: true, HasLeader: !p.noQuorum.Load()} })
	p.theirs.run()

	w.seed = []string{"peer:7400"}
	p.ours = w.node(1, withClusterID("ours"))
	p.ours.SetVoterStatus(func() VoterStatus { return VoterStatus{Voters: 1, IsVoter: true} })
	p.ours.run()
	w.eventually(time.Second, "the smaller cluster yields", p.ours.Yields)
	return p
}

func (p *foreignPair) resolveTo(ip string) {
	p.net.SetDNS(func(context.Context, string) ([]netip.Addr, error) { return []netip.Addr{netip.MustParseAddr(ip)}, nil })
}

// replaceTheirs puts another node at the address, which refuses no connection meanwhile.
func (p *foreignPair) replaceTheirs(options ...nodeOption) {
	p.net.Kill(p.theirs.name)
	p.node(3, append(options, withIP(ipOf(2)))...).run()
}

func TestForeignRecordEndsOnlyWithEvidence(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(p *foreignPair)
		after  time.Duration
		kept   bool
	}{
		"join":               {func(p *foreignPair) { p.replaceTheirs() }, 2 * time.Second, false},
		"refused connection": {func(p *foreignPair) { p.theirs.stop() }, 2 * time.Second, false},
		"other secret":       {func(p *foreignPair) { p.replaceTheirs(withKeys(otherKeys())) }, 2 * time.Second, false},
		"name has moved":     {func(p *foreignPair) { p.resolveTo(ipOf(1)) }, 2 * time.Second, false},
		"election":           {func(p *foreignPair) { p.noQuorum.Store(true) }, 29 * time.Second, true},
		"lost quorum":        {func(p *foreignPair) { p.noQuorum.Store(true) }, 33 * time.Second, false},
		"silence":            {func(p *foreignPair) { p.net.Isolate("n2") }, time.Minute, true},
		"failed lookup":      {func(p *foreignPair) { p.net.SetDNS(nil) }, 5 * time.Second, true},
		"silence between elections": {func(p *foreignPair) {
			p.noQuorum.Store(true)
			time.Sleep(2 * time.Second)
			p.net.Isolate("n2")
			time.Sleep(time.Minute)
			p.net.Heal()
		}, 10 * time.Second, true},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(w *testCluster) {
				p := startForeignPair(w)
				tt.change(p)
				time.Sleep(tt.after)
				if got := p.ours.Yields(); got != tt.kept {
					w.t.Errorf("Yields = %t with %+v, want %t", got, p.ours.ForeignRecords(), tt.kept)
				}
			})
		})
	}
}

func TestForeignRecordSurvivesUpgradeWithoutDNS(t *testing.T) {
	inBubble(t, func(w *testCluster) {
		var records []ForeignRecord
		if err := json.Unmarshal([]byte(`[{"address":"10.0.0.2:7400","join_entry":"peer:7400","voters":3,"age_ns":1000000000}]`), &records); err != nil {
			w.t.Fatal(err)
		}

		w.seed = []string{"peer:7400"}
		w.net.Host("n2", ipOf(2))
		w.net.Cut("n1", "n2")
		n := w.node(1, withClusterID("ours"))
		n.Resume(nil)
		n.ResumeForeignRecords(records)
		n.run()
		time.Sleep(20 * time.Second)

		want := ForeignRecord{Addr: "10.0.0.2:7400", Entry: "peer:7400", Voters: 3, Age: 21 * time.Second}
		if got := n.ForeignRecords(); len(got) != 1 || got[0] != want {
			w.t.Errorf("ForeignRecords = %+v, want %+v", got, want)
		}
	})
}

func TestFirstRoundOutlastsReadinessUpToItsTimeout(t *testing.T) {
	inBubble(t, func(w *testCluster) {
		w.start(2)
		w.net.Cut("n3", "n1")
		n := w.node(3)
		n.SetVoterStatus(func() VoterStatus { return VoterStatus{Voters: 3, HasLeader: true} })
		n.run()
		time.Sleep(firstJoinTimeout - time.Millisecond)
		if !n.admitted.Load() || !n.AwaitsFirstRound() {
			w.t.Errorf("admitted = %t, AwaitsFirstRound = %t; want a ready node that waits for the silent address", n.admitted.Load(), n.AwaitsFirstRound())
		}
		time.Sleep(2 * time.Millisecond)
		if n.AwaitsFirstRound() {
			w.t.Error("the node still waits after the timeout")
		}
	})
}

func TestNodeThatMetTwoClustersLeavesGossipOfOther(t *testing.T) {
	inBubble(t, func(w *testCluster) {
		both := w.seed
		w.seed = nil
		chosen := w.node(1, withClusterID("chosen")).run()
		other := w.node(2, withClusterID("other")).run()
		w.seed = both
		n := w.node(3).run()
		w.wantAlive(time.Second, "n1 n2 n3", n)
		n.SetMeta(func(m *Meta) { m.ClusterID = "chosen" })
		time.Sleep(10 * time.Second)

		w.seed = both[1:]
		late := w.node(4, withClusterID("other")).run()
		other.Spread("lord", []byte("lord 1 n2"))
		time.Sleep(2 * time.Second)
		w.wantAlive(0, "n2 n4", other, late)
		w.wantAlive(0, "n1 n3", chosen, n)
		if got := chosen.announcements.get("lord"); got != "" {
			w.t.Errorf("the announcement %q has reached another cluster", got)
		}
	})
}

func TestClusterTagFormat(t *testing.T) {
	for id, want := range map[string]string{"": "070000000000000000", "a": "07af63dc4c8601ec8c"} {
		if got := hex.EncodeToString(withClusterTag([]byte{7}, id)); got != want {
			t.Errorf("packet of cluster %q = %s, want %s", id, got, want)
		}
	}
	if _, ok := cutClusterTag([]byte{7}, ""); ok {
		t.Error("a packet without a tag was accepted")
	}
}
