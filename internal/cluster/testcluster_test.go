package cluster

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/testenv/memnet"
)

// testKeys derives the keys once for all tests, because derivation is deliberately slow.
var testKeys = sync.OnceValue(func() *Keys { return mustKeys("a secret of the tests, long enough", "") })

var otherKeys = sync.OnceValue(func() *Keys { return mustKeys("another secret, which is long enough too", "") })

func mustKeys(secret, old string) *Keys {
	k, err := DeriveKeys(nil, secret, old, "test")
	if err != nil {
		panic(err)
	}
	return k
}

// testCluster is an in-memory network and the settings shared by its nodes.
type testCluster struct {
	t    *testing.T
	net  *memnet.Net
	seed []string // cluster-join of every node
	log  *slog.Logger
}

// inBubble runs a test in a synctest bubble. It derives the keys first, outside the bubble, so that no node blocks on
// them.
func inBubble(t *testing.T, f func(w *testCluster)) {
	t.Helper()
	testKeys()
	otherKeys()
	synctest.Test(t, func(t *testing.T) {
		log := slog.New(slog.DiscardHandler)
		if testing.Verbose() {
			log = slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelInfo}))
		}
		f(&testCluster{t: t, net: memnet.New(t), seed: []string{"10.0.0.1:7400", "10.0.0.2:7400"}, log: log})
	})
}

// testNode is a node in a testCluster.
type testNode struct {
	*Cluster
	w             *testCluster
	name          string
	host          *memnet.Host
	stopRun       context.CancelFunc
	exited        chan struct{}
	err           error // result of Run, once exited is closed
	announcements *testGossip
}

type nodeOption func(*nodeSetup)

type nodeSetup struct {
	ip   string
	name string
	id   *Identity
	keys *Keys
	meta Meta
}

func withIP(ip string) nodeOption          { return func(s *nodeSetup) { s.ip = ip } }
func withIdentity(id *Identity) nodeOption { return func(s *nodeSetup) { s.id = id } }
func withKeys(k *Keys) nodeOption          { return func(s *nodeSetup) { s.keys = k } }
func withClusterID(clusterID string) nodeOption {
	return func(s *nodeSetup) { s.meta.ClusterID = clusterID }
}
func withMeta(change Meta) nodeOption { return func(s *nodeSetup) { s.meta = change } }
func ipOf(number int) string          { return fmt.Sprintf("10.0.0.%d", number) }
func nameOf(number int) string        { return fmt.Sprintf("n%d", number) }
func identity(number int) *Identity   { return identityAt(number, 1) }

// identityAt returns the identity of a test node with the given start count.
func identityAt(number int, counter uint32) *Identity {
	return NewIdentity(fmt.Sprintf("00000000-0000-4000-8000-%012d", number), counter)
}

// node creates node number n, with an echo handler and a gossip handler.
func (tc *testCluster) node(n int, options ...nodeOption) *testNode {
	tc.t.Helper()
	s := nodeSetup{ip: ipOf(n), id: identity(n), keys: testKeys()}
	for _, o := range options {
		o(&s)
	}

	name := cmp.Or(s.name, nameOf(n))
	node := &testNode{w: tc, name: name, host: tc.net.Host(nameOf(n), s.ip), exited: make(chan struct{}), announcements: &testGossip{}}
	cfg := Config{Name: "test", Node: name, Bind: ":7400", Join: tc.seed, Secret: "checked elsewhere"}
	c, err := Open(cfg, s.id, s.keys, s.meta, node.host, tc.log.With("node", name))
	if err != nil {
		tc.t.Fatal(err)
	}

	node.Cluster = c
	c.Handle(1, func(_ context.Context, from string, payload []byte) ([]byte, error) {
		return append([]byte(from+" "), payload...), nil
	})
	c.SetGossip(node.announcements)
	return node
}

// run starts the node and stops it at test cleanup.
func (n *testNode) run() *testNode {
	ctx, cancel := context.WithCancel(context.Background())
	n.stopRun = cancel
	go func() {
		defer close(n.exited)
		n.err = n.Run(ctx, func() {})
	}()
	n.w.t.Cleanup(n.stop)
	return n
}

func (n *testNode) stop() {
	n.stopRun()
	<-n.exited
}

// kill disconnects the node abruptly and then stops it.
func (n *testNode) kill() {
	n.w.net.Kill(n.name)
	n.stop()
}

// start runs nodes 1 to count.
func (tc *testCluster) start(count int) []*testNode {
	tc.t.Helper()
	var nodes []*testNode
	for i := range count {
		nodes = append(nodes, tc.node(i+1).run())
	}
	return nodes
}

// testGossip is a GossipHandler for announcements of the form "key sequence text".
type testGossip struct {
	mu     sync.Mutex
	newest map[string]string
	seq    map[string]int
}

func (g *testGossip) Merge(msg []byte) (string, bool) {
	var key, text string
	var seq int
	if n, _ := fmt.Sscanf(string(msg), "%s %d %s", &key, &seq, &text); n != 3 {
		return "", false
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	if g.seq == nil {
		g.seq, g.newest = map[string]int{}, map[string]string{}
	}

	if seq <= g.seq[key] {
		return key, false
	}
	g.seq[key], g.newest[key] = seq, string(msg)
	return key, true
}

func (g *testGossip) State() [][]byte {
	g.mu.Lock()
	defer g.mu.Unlock()
	var out [][]byte
	for _, m := range g.newest {
		out = append(out, []byte(m))
	}
	return out
}

func (g *testGossip) get(key string) string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.newest[key]
}

// eventually waits in virtual time for a condition.
func (tc *testCluster) eventually(within time.Duration, what string, holds func() bool) {
	tc.t.Helper()
	for until := time.Now().Add(within); ; time.Sleep(20 * time.Millisecond) {
		if holds() {
			return
		}
		if time.Now().After(until) {
			tc.t.Fatalf("timed out after %s waiting until %s", within, what)
		}
	}
}

// aliveNames returns the sorted names of the members that n considers alive.
func aliveNames(n *testNode) string {
	var names []string
	for _, m := range n.Members() {
		if m.Alive {
			names = append(names, m.Name)
		}
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

func (tc *testCluster) wantAlive(within time.Duration, want string, nodes ...*testNode) {
	tc.t.Helper()
	for _, n := range nodes {
		tc.eventually(within, n.name+" sees "+want+"; it sees "+aliveNames(n), func() bool { return aliveNames(n) == want })
	}
}

func (tc *testCluster) wantCall(from, to *testNode) {
	tc.t.Helper()
	synctest.Wait() // a node shows a change of membership just before it replaces the connection
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	got, err := from.Call(ctx, to.id.ID, 1, []byte("hi"))
	if want := from.id.ID + " hi"; err != nil || string(got) != want {
		tc.t.Fatalf("%s.Call(%s) = %q, %v; want %q", from.name, to.name, got, err, want)
	}
}
