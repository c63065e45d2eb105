package cachefsm

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"unicode"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/cohortd/cohort/cachefsm/cache"
)

const day = 24 * time.Hour

func voter(id string) ServerState {
	return ServerState{ID: id, Name: "host-" + id, Voter: true, Alive: true}
}
func nonvoter(id string) ServerState { return ServerState{ID: id, Name: "host-" + id, Alive: true} }

func (s ServerState) ready() ServerState               { s.CaughtUp = true; return s }
func (s ServerState) client() ServerState              { s.Client = true; return s }
func (s ServerState) named(n string) ServerState       { s.Name = n; return s }
func (s ServerState) dead(d time.Duration) ServerState { s.Alive, s.DeadFor = false, d; return s }

func peersOf(servers []ServerState) (peers []Peer) {
	for _, s := range servers {
		peers = append(peers, Peer{ID: s.ID, Name: s.Name, Alive: s.Alive, Client: s.Client})
	}
	return peers
}

func TestNextChange(t *testing.T) {
	three := []ServerState{voter("a"), voter("b"), voter("c")}
	five := append(slices.Clone(three), voter("d"), voter("e"))
	seven := append(slices.Clone(five), voter("f"), voter("g"))
	with := func(base []ServerState, more ...ServerState) []ServerState {
		return append(slices.Clone(base), more...)
	}

	for name, tt := range map[string]struct {
		servers []ServerState
		more    []Peer
		want    string
	}{
		"nothing to do":                         {three, nil, ""},
		"new node is added as a nonvoter":       {three, []Peer{{ID: "x", Name: "new", Alive: true}}, "add x"},
		"lowest ID is added first":              {three, []Peer{{ID: "y", Alive: true}, {ID: "x", Alive: true}}, "add x"},
		"leaving node is not added":             {three, []Peer{{ID: "x", Alive: true, Leaving: true}}, ""},
		"leaving nonvoter is removed":           {append(three[:3:3], nonvoter("x")), []Peer{{ID: "x", Name: "host-x", Alive: true, Leaving: true}}, "remove x"},
		"leaving voter is kept":                 {three, []Peer{{ID: "b", Name: "host-b", Alive: true, Leaving: true}}, ""},
		"dead non-member is ignored":            {three, []Peer{{ID: "x", Name: "new"}}, ""},
		"client is added as a nonvoter":         {three, []Peer{{ID: "x", Alive: true, Client: true}}, "add x"},
		"client is not promoted":                {with(three, nonvoter("x").client().ready()), nil, ""},
		"lagging nonvoter is not promoted":      {with(three, nonvoter("x")), nil, ""},
		"caught-up nonvoter is promoted":        {with(three, nonvoter("x").ready()), nil, "promote x"},
		"no sixth voter without a seventh":      {with(five, nonvoter("x").ready()), nil, ""},
		"sixth voter with a seventh ready":      {with(five, nonvoter("x").ready(), nonvoter("y").ready()), nil, "promote x"},
		"no eighth voter":                       {with(seven, nonvoter("x").ready()), nil, ""},
		"dead voter stays before the timeout":   {with(five[:4], voter("e").dead(23*time.Hour)), nil, ""},
		"dead voter is reaped after a day":      {with(five[:4], voter("e").dead(day)), nil, "remove e"},
		"no reaping below three voters":         {with(three[:2], voter("c").dead(9*day)), nil, ""},
		"spare is promoted before reaping":      {with(three[:2], voter("c").dead(9*day), nonvoter("x").ready().client(), nonvoter("y").ready()), nil, "promote y"},
		"spare waits with seven voters":         {with(seven[:6], voter("g").dead(time.Hour), nonvoter("x").ready()), nil, ""},
		"reaping makes room for a spare":        {with(seven[:6], voter("g").dead(day), nonvoter("x").ready()), nil, "remove g"},
		"dead nonvoter is reaped after a day":   {with(three, nonvoter("x").dead(day)), nil, "remove x"},
		"dead client is reaped after 5 minutes": {with(three, nonvoter("x").client().dead(5*time.Minute)), nil, "remove x"},
		"dead client stays until then":          {with(three, nonvoter("x").client().dead(299*time.Second)), nil, ""},
		"dead spare outlasts a client":          {with(three, nonvoter("x").dead(time.Hour)), nil, ""},
		"same name, new id, still behind":       {with(three[:2], voter("c").dead(time.Second), nonvoter("x").named("host-c")), nil, ""},
		"same name, new id, caught up":          {with(three[:2], voter("c").dead(time.Second), nonvoter("x").named("host-c").ready()), nil, "remove c"},
		"replacement is promoted":               {with(three[:2], nonvoter("x").named("host-c").ready()), nil, "promote x"},
		"member is renamed":                     {three, []Peer{{ID: "b", Name: "new", Alive: true}}, "rename b"},
		"dead member is not renamed":            {with(three[:2], voter("c").dead(0)), []Peer{{ID: "c", Name: "new"}}, ""},
		"same name, but the old one is alive":   {with(three, nonvoter("x").named("host-c")), nil, ""},
		"nonvoter's old ID is removed at once":  {with(three, nonvoter("x").dead(0), nonvoter("y").named("host-x")), nil, "remove x"},
		"a voter that became a client":          {with(three[:2], voter("c").client()), nil, "demote c"},
		"no demotion that costs the majority":   {[]ServerState{voter("a"), voter("b").client(), voter("c").dead(0)}, nil, ""},
		"a leader that is a client":             {[]ServerState{voter("a").client(), voter("b"), voter("c")}, nil, "demote a"},
		"a client leads until a voter can":      {[]ServerState{voter("a").client(), nonvoter("b")}, nil, ""},
		"clients do not exchange leadership":    {[]ServerState{voter("a").client(), voter("b").client()}, nil, "demote b"},
		"one node becomes two":                  {[]ServerState{voter("a"), nonvoter("x").ready()}, nil, "promote x"},
		"dead voters are removed one by one":    {with(five[:3], voter("d").dead(day), voter("e").dead(day)), nil, "remove d"},
		"new nodes come before everything else": {with(five[:4], voter("e").dead(day)), []Peer{{ID: "x", Alive: true}}, "add x"},
		"empty names never match":               {with(three[:2], voter("c").named("").dead(0), nonvoter("x").named("").ready().client()), nil, ""},
	} {
		got := ""
		if c, ok := NextChange("a", tt.servers, append(peersOf(tt.servers), tt.more...), day); ok {
			got = c.Kind.String() + " " + c.ID
		}
		if got != tt.want {
			t.Errorf("%s: NextChange = %q, want %q", name, got, tt.want)
		}
	}
}

func TestNextChangeConvergesOnPreferredVoters(t *testing.T) {
	// One letter for each of the members a, b, c and so on: v is a voter, n a nonvoter that has caught up, l a lagging
	// nonvoter and d a dead voter. Preferred members are in upper case.
	for members, want := range map[string][]string{
		"VVVVVVVn":  nil,
		"vvvvvvvn":  nil,
		"VVVv":      nil,
		"VVVVVVvL":  nil,
		"VVVVVVvN":  {"promote h", "demote g"},
		"VVVVVVdN":  {"promote h", "demote g"},
		"VVVDDDvN":  {"promote h", "demote g"},
		"VVVVvN":    {"promote f", "demote e"},
		"VVVVVv":    {"demote f"},
		"VVVDDv":    {"demote f"},
		"vVVVVVvNN": {"promote i", "demote g", "promote h", "demote a"},
	} {
		var servers []ServerState
		for i, r := range members {
			s, kind := voter(string(rune('a'+i))), unicode.ToLower(r)
			s.Voter, s.Alive, s.CaughtUp, s.Preferred = kind == 'v' || kind == 'd', kind != 'd', kind == 'v' || kind == 'n', kind != r
			servers = append(servers, s)
		}

		var got []string
		for range 10 {
			if c, ok := NextChange("a", servers, peersOf(servers), day); ok {
				got = append(got, c.Kind.String()+" "+c.ID)
				servers[c.ID[0]-'a'].Voter = c.Kind == Promote
			}
		}

		if !slices.Equal(got, want) {
			t.Errorf("%s: changes = %q, want %q", members, got, want)
		}
	}
}

// From any state, successive changes never lose an existing quorum, never exceed seven voters, and terminate.
func TestNextChangeIsSafe(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var servers []ServerState
		for i := range rapid.IntRange(1, 9).Draw(t, "servers") {
			servers = append(servers, ServerState{
				ID: fmt.Sprint(i), Name: fmt.Sprint(rapid.IntRange(0, 9).Draw(t, "name")),
				Voter: i == 0 || i < 5 && rapid.Bool().Draw(t, "voter"), Alive: i == 0 || rapid.Bool().Draw(t, "alive"),
				Client: rapid.Bool().Draw(t, "client"), CaughtUp: rapid.Bool().Draw(t, "ready"),
				DeadFor: time.Duration(rapid.IntRange(0, 2).Draw(t, "away")) * day,
			})
		}

		peers := peersOf(servers)
		peers = append(peers, Peer{ID: "new", Name: "3", Alive: true})
		if !keepsQuorum(servers, 0, 0) {
			return // without a quorum there is no leader to make changes
		}

		for n := 0; ; n++ {
			c, ok := NextChange("0", servers, peers, day)
			if !ok {
				break
			}
			if n > 20 {
				t.Fatalf("changes do not terminate: %+v", c)
			}

			servers = applyChange(servers, c)
			v, alive := countVoters(servers)
			if alive < v/2+1 || v > MaxVoters || v == 0 {
				t.Fatalf("after %v %s (%s): %d of %d voters alive", c.Kind, c.ID, c.Reason, alive, v)
			}
		}
	})
}

func applyChange(servers []ServerState, c MembershipChange) []ServerState {
	i := slices.IndexFunc(servers, func(s ServerState) bool { return s.ID == c.ID })
	switch c.Kind {
	case AddNonvoter:
		return append(servers, ServerState{ID: c.ID, Name: c.Name, Alive: true, Client: c.Client})
	case Rename:
		servers[i].Name = c.Name
		servers[i].Client = c.Client
	case Promote:
		servers[i].Voter = true
	case Demote:
		servers[i].Voter = false
	case Remove:
		return slices.Delete(servers, i, i+1)
	}
	return servers
}

func TestShouldBootstrap(t *testing.T) {
	sees := MemberDigest([]string{"b", "a", "c"})
	fresh := func(id string) BootstrapCandidate {
		return BootstrapCandidate{ID: id, Expect: 3, NoState: true, MemberDigest: sees}
	}
	change := func(c BootstrapCandidate, f func(*BootstrapCandidate)) BootstrapCandidate { f(&c); return c }
	expecting := func(expect int, ids string) (all []BootstrapCandidate) {
		for id := range strings.FieldsSeq(ids) {
			all = append(all, change(fresh(id), func(c *BootstrapCandidate) { c.Expect = expect }))
		}
		return all
	}
	a, b, c := fresh("a"), fresh("b"), fresh("c")
	client := BootstrapCandidate{ID: "0", NoState: true, Client: true}

	for name, tt := range map[string]struct {
		self   BootstrapCandidate
		all    []BootstrapCandidate
		expect int
		want   []string
	}{
		"three of three":                {a, []BootstrapCandidate{c, a, b}, 3, []string{"a", "b", "c"}},
		"not the lowest":                {b, []BootstrapCandidate{a, b, c}, 3, nil},
		"one is missing":                {a, []BootstrapCandidate{a, b}, 3, nil},
		"one expects another number":    {a, []BootstrapCandidate{a, b, change(c, func(c *BootstrapCandidate) { c.Expect = 4 })}, 3, nil},
		"one sees other nodes":          {a, []BootstrapCandidate{a, b, change(c, func(c *BootstrapCandidate) { c.MemberDigest = MemberDigest([]string{"c"}) })}, 3, nil},
		"one has state":                 {a, []BootstrapCandidate{a, b, change(c, func(c *BootstrapCandidate) { c.NoState = false })}, 3, nil},
		"one belongs to a cluster":      {a, []BootstrapCandidate{a, b, change(c, func(c *BootstrapCandidate) { c.ClusterID = "x" })}, 3, nil},
		"a client belongs to a cluster": {a, []BootstrapCandidate{a, b, c, change(client, func(c *BootstrapCandidate) { c.ClusterID = "x" })}, 3, nil},
		"clients do not count":          {a, []BootstrapCandidate{client, a, b, c}, 3, []string{"a", "b", "c"}},
		"a client never bootstraps":     {client, []BootstrapCandidate{client}, 1, nil},
		"more than expected":            {a, []BootstrapCandidate{a, b, c, fresh("d")}, 3, []string{"a", "b", "c", "d"}},
		"alone":                         {change(a, func(c *BootstrapCandidate) { c.Expect = 1 }), []BootstrapCandidate{change(a, func(c *BootstrapCandidate) { c.Expect = 1 })}, 1, []string{"a"}},
		"nothing is expected":           {a, []BootstrapCandidate{a, b, c}, 0, nil},
		"duplicates count once":         {a, []BootstrapCandidate{a, a, b}, 3, nil},
		"five of six vote":              {a, []BootstrapCandidate{a, b, c, fresh("d"), fresh("e"), fresh("f")}, 3, []string{"a", "b", "c", "d", "e"}},
		"at most seven vote":            {expecting(4, "a")[0], expecting(4, "a b c d e f g h"), 4, []string{"a", "b", "c", "d", "e", "f", "g"}},
		"three are a majority of five":  {a, expecting(3, "a b c d e f g h"), 3, []string{"a", "b", "c", "d", "e"}},
		"one is a majority of one":      {expecting(1, "a")[0], expecting(1, "a b c"), 1, []string{"a"}},
	} {
		got, ok := ShouldBootstrap(tt.self, tt.all, tt.expect)
		if !cmp.Equal(got, tt.want) || ok != (tt.want != nil) {
			t.Errorf("%s: ShouldBootstrap = %q, %v; want %q", name, got, ok, tt.want)
		}
	}
}

// fakePeerSource is a PeerSource shared by all nodes of a test.
type fakePeerSource struct {
	mu      sync.Mutex
	peers   map[string]Peer
	changed chan struct{}
}

func newFakePeerSource() *fakePeerSource {
	return &fakePeerSource{peers: map[string]Peer{}, changed: make(chan struct{})}
}

func (p *fakePeerSource) set(peer Peer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.peers[peer.ID] = peer
	close(p.changed)
	p.changed = make(chan struct{})
}

func (p *fakePeerSource) Peers() (all []Peer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, peer := range p.peers {
		all = append(all, peer)
	}
	return all
}

func (p *fakePeerSource) Changed() <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.changed
}

func (c *testCluster) wantMembers(voters, others []string) {
	c.t.Helper()
	var v, o []string
	eventually(c.t, fmt.Sprintf("voters %v and nonvoters %v", voters, others), func() bool {
		leader := c.leader()
		if leader == nil {
			return false
		}
		v, o = leader.g.Members()
		slices.Sort(v)
		slices.Sort(o)
		return slices.Equal(v, voters) && slices.Equal(o, others)
	})
}

// startWithPeers starts a three-node cluster whose membership follows the given peers.
func startWithPeers(t *testing.T, peers *fakePeerSource) *testCluster {
	disks := map[string]*stallableDisk{}
	keep := withStallableDisks(disks)
	r := newTestCluster(t, func(o *Options) { o.Peers = peers; keep(o) })
	ids := []string{"n1", "n2", "n3"}
	for _, id := range ids {
		r.start(id)
		peers.set(Peer{ID: id, Name: "of " + id, Alive: true})
	}

	if err := r.nodes["n1"].g.Bootstrap(ids); err != nil {
		t.Fatal(err)
	}
	r.waitLeader()
	r.do("n1", cache.Define(cache.Spec{Name: "c", Items: 1000}))
	return r
}

func TestGroupAdoptsPreferredVotersWithoutItsLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		peers := newFakePeerSource()
		var preferred atomic.Pointer[[]string]
		preferred.Store(new([]string))
		r := startCluster(t, 7, func(o *Options) {
			o.Peers, o.PreferredVoters = peers, func() []string { return *preferred.Load() }
			peers.set(Peer{ID: o.ID, Name: o.ID, Alive: true})
		})

		r.start("n8")
		all := []string{"n1", "n2", "n3", "n4", "n5", "n6", "n7", "n8"}
		r.wantMembers(all[:7], all[7:])
		r.transfer("n1")
		want := all[1:]
		preferred.Store(&want)
		r.wantMembers(want, all[:1])
		r.do("n1", inc("k"))
	})
}

// A voter is down while new voters are added. When the original nodes fail, it is needed for a quorum and must vote for
// candidates that it does not know.
func TestVoterVotesForUnknownCandidate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		peers := newFakePeerSource()
		r := startWithPeers(t, peers)
		r.kill("n3")
		peers.set(Peer{ID: "n3", Name: "of n3"})
		for _, id := range []string{"n4", "n5"} {
			// The link must take some time. raft sends a promotion just before it starts to count the new voter, and ignores
			// an acknowledgment that arrives in between. Without n3, the promotion would then wait for the next write.
			r.w.setBandwidth(id, 1_000_000)
			r.start(id)
			peers.set(Peer{ID: id, Name: "of " + id, Alive: true})
		}

		r.wantMembers([]string{"n1", "n2", "n3", "n4", "n5"}, nil)
		r.waitSameIndex()
		r.kill("n1")
		r.kill("n2")
		r.start("n3")
		r.waitLeader()
		r.do("n3", inc("k"))
	})
}

// A delayed snapshot arrives after its receiver was promoted. The receiver must keep the newer configuration.
func TestDelayedSnapshotKeepsNewerConfiguration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		peers := newFakePeerSource()
		r := startWithPeers(t, peers)
		leader := r.waitLeader()
		r.takeSnapshot(leader)
		late := r.openSnapshot(leader)
		joined := r.start("n4")
		peers.set(Peer{ID: "n4", Name: "of n4", Alive: true})

		r.wantMembers([]string{"n1", "n2", "n3", "n4"}, nil)
		r.waitSameIndex()
		if err := late(joined, 0); err != nil {
			t.Fatal(err)
		}
		if voters, _ := joined.g.Members(); len(voters) != 4 {
			t.Errorf("voters = %v, want four", voters)
		}
	})
}

// Nodes join, catch up from a snapshot and are promoted, up to five voters. One is then wiped and rejoins with a new
// ID.
func TestMembershipFollowsJoinsAndReplacements(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		peers := newFakePeerSource()
		r := newTestCluster(t, func(o *Options) { o.Peers, o.SnapshotEvery = peers, 40 })
		r.start("n1")
		peers.set(Peer{ID: "n1", Name: "host1", Alive: true})
		if err := r.nodes["n1"].g.Bootstrap([]string{"n1"}); err != nil {
			t.Fatal(err)
		}

		r.waitLeader()
		r.do("n1", cache.Define(cache.Spec{Name: "c", Items: 1000}))
		for i := range 200 {
			r.do("n1", inc(fmt.Sprint(i%10)))
		}

		time.Sleep(time.Minute) // wait for a snapshot and log compaction
		if first, _ := r.nodes["n1"].g.disk.FirstIndex(); first < 100 {
			t.Fatalf("first log index is still %d, so no follower will need a snapshot", first)
		}

		var want []string
		for i := 2; i <= 5; i++ {
			id := fmt.Sprint("n", i)
			r.start(id)
			peers.set(Peer{ID: id, Name: fmt.Sprint("host", i), Alive: true})
			want = append(want, id)
			r.wantMembers(append([]string{"n1"}, want...), nil)
		}

		r.start("n6")
		peers.set(Peer{ID: "n6", Name: "host6", Alive: true})
		r.start("n7")
		peers.set(Peer{ID: "n7", Name: "host7", Alive: true, Client: true})
		five := []string{"n1", "n2", "n3", "n4", "n5"}
		r.wantMembers(five, []string{"n6", "n7"})

		time.Sleep(time.Second)
		for id := range r.nodes {
			if res := r.read(id, cache.Get("c", "3"), false); res.Num != 20 {
				t.Errorf("on %s the counter is %+v, want 20", id, res)
			}
			if res := r.do(id, inc("k")); !res.IsNum {
				t.Errorf("increment on %s = %+v", id, res)
			}
		}

		gone := r.follower().id
		if gone == "n6" || gone == "n7" {
			t.Fatalf("follower is %s", gone)
		}

		r.kill(gone)
		name := "host" + gone[1:]
		peers.set(Peer{ID: gone, Name: name})
		r.start("n8")
		peers.set(Peer{ID: "n8", Name: name, Alive: true})
		left := slices.DeleteFunc(five, func(id string) bool { return id == gone })
		eventually(t, "a live voter has replaced the old ID", func() bool {
			leader := r.leader()
			if leader == nil {
				return false
			}
			v, _ := leader.g.Members()
			return len(v) == 5 && !slices.Contains(v, gone)
		})

		for _, id := range left {
			if res := r.do(id, inc("k")); !res.IsNum {
				t.Errorf("increment on %s = %+v", id, res)
			}
		}
	})
}

// A node that was partitioned until the other nodes compacted their logs catches up from a snapshot.
func TestLaggingNodeCatchesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, func(o *Options) { o.SnapshotEvery = 40 })
		leader := r.waitLeader()
		f := r.follower()
		r.do(f.id, inc("before"))
		r.w.isolate(f.id)
		for i := range 300 {
			r.do(leader.id, cache.Math("c", fmt.Sprint(i%30), cache.Inc, 1, time.Hour))
		}

		time.Sleep(time.Minute)
		if first, _ := leader.g.disk.FirstIndex(); first < 100 {
			t.Fatalf("first log index is still %d, so no follower will need a snapshot", first)
		}

		r.w.heal()
		eventually(t, "the lagging node has caught up", func() bool {
			return r.read(f.id, cache.Get("c", "7"), false).Num == 10
		})
		if res := r.do(f.id, inc("before")); res.Num != 2 {
			t.Errorf("increment on the node that lagged = %+v, want 2", res)
		}

		r.transfer(f.id)
		if res := r.do(leader.id, inc("before")); res.Num != 3 {
			t.Errorf("increment after it became leader = %+v, want 3", res)
		}
	})
}

func TestForgetRemovesOnlyDeadMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		peers := newFakePeerSource()
		for _, id := range []string{"n1", "n2", "n3"} {
			peers.set(Peer{ID: id, Name: id, Alive: true})
		}
		r := startCluster(t, 3, func(o *Options) { o.Peers = peers })
		r.transfer("n1")

		if err := r.nodes["n2"].g.Forget(r.ctx(time.Second), "n3"); err == nil {
			t.Error("Forget removed a live member")
		}
		r.kill("n3")
		peers.set(Peer{ID: "n3", Name: "n3"})

		if err := r.nodes["n2"].g.Forget(r.ctx(time.Second), "n3"); err != nil { // n2 is a follower
			t.Error(err)
		}
		r.wantMembers([]string{"n1", "n2"}, nil)
		r.do("n2", inc("k"))
	})
}

// The leader that removed a node may be followed by one that gossip has not reached. If that leader made the node a voter
// again, the node would stop while the quorum depends on it.
func TestLeaderWithStaleGossipDoesNotPromoteLeavingNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		current := newFakePeerSource()
		stale := newFakePeerSource()
		for _, id := range []string{"n1", "n2", "n3"} {
			current.set(Peer{ID: id, Name: id, Alive: true})
			stale.set(Peer{ID: id, Name: id, Alive: true})
		}
		sources := map[string]PeerSource{"n1": current, "n2": stale, "n3": current}
		r := startCluster(t, 3, func(o *Options) { o.Peers = sources[o.ID] })
		r.transfer("n1")

		current.set(Peer{ID: "n3", Name: "n3", Alive: true, Leaving: true})
		if err := r.nodes["n3"].g.Leave(r.ctx(10 * time.Second)); err != nil {
			t.Fatal(err)
		}

		r.transfer("n2")
		time.Sleep(5 * reconcileInterval)
		if voters, _ := r.nodes["n2"].g.Members(); slices.Contains(voters, "n3") {
			t.Fatalf("voters = %v after n3 has left", voters)
		}

		// A node that withdraws its departure becomes a voter again.
		current.set(Peer{ID: "n3", Name: "n3", Alive: true})
		r.wantMembers([]string{"n1", "n2", "n3"}, nil)
	})
}

// startThreeHosts starts a group of the voters n1 to n3, which have the names host1 to host3.
func startThreeHosts(t *testing.T, configure func(*Options)) (*testCluster, *fakePeerSource) {
	peers := newFakePeerSource()
	for i := 1; i <= 3; i++ {
		peers.set(Peer{ID: fmt.Sprint("n", i), Name: fmt.Sprint("host", i), Alive: true})
	}
	return startCluster(t, 3, func(o *Options) {
		o.Peers = peers
		configure(o)
	}), peers
}

func TestLogOfOtherClusterNeverCountsAsCaughtUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, peers := startThreeHosts(t, func(o *Options) {
			if o.ID > "n3" {
				o.LogOwner = func() string { return "other" }
			}
		})
		r.kill("n3")
		peers.set(Peer{ID: "n3", Name: "host3"})

		r.start("n4")
		peers.set(Peer{ID: "n4", Name: "host4", Alive: true})
		r.start("n5")
		peers.set(Peer{ID: "n5", Name: "host3", Alive: true})
		time.Sleep(15 * time.Second)
		r.wantMembers([]string{"n1", "n2", "n3"}, []string{"n4", "n5"})
	})
}

func TestSuspendedAdditionsAllowOnlyRemovals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var suspended atomic.Bool
		r, peers := startThreeHosts(t, func(o *Options) { o.AdditionsSuspended = suspended.Load })
		voters := []string{"n1", "n2", "n3"}
		peers.set(Peer{ID: "n4", Name: "host4", Alive: true})
		peers.set(Peer{ID: "n5", Name: "host5", Alive: true})
		r.wantMembers(voters, []string{"n4", "n5"})

		suspended.Store(true)
		time.Sleep(5 * time.Second)
		r.start("n4")
		peers.set(Peer{ID: "n5", Name: "host5", Leaving: true})
		peers.set(Peer{ID: "n6", Name: "host6", Alive: true})
		time.Sleep(15 * time.Second)
		r.wantMembers(voters, []string{"n4"})

		suspended.Store(false)
		r.wantMembers(append(voters, "n4"), []string{"n6"})
	})
}
