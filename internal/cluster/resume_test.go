package cluster

import (
	"context"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
)

// upgrade simulates an in-place upgrade: it stops the node and, after gap, resumes the same incarnation.
func (n *testNode) upgrade(gap time.Duration) *testNode { return n.prepareUpgrade(gap).run() }

// prepareUpgrade stops the node and returns its successor, which is not yet running.
func (n *testNode) prepareUpgrade(gap time.Duration) *testNode {
	n.w.t.Helper()
	var peers []string
	for _, m := range n.Members() {
		if m.ID != n.id.ID && m.Alive {
			peers = append(peers, m.Addr)
		}
	}

	n.SkipLeave()
	n.stop()
	n.w.net.Kill(n.name) // frees the address
	time.Sleep(gap)
	next := n.w.node(int(n.id.ID[35]-'0'), withIdentity(n.id))
	next.Resume(peers)
	return next
}

// Peers do not notice a short upgrade. After a long one, they see the same incarnation return.
func TestUpgradeKeepsIncarnation(t *testing.T) {
	for name, tt := range map[string]struct {
		gap     time.Duration
		noticed bool
	}{"short": {300 * time.Millisecond, false}, "long": {8 * time.Second, true}} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(w *testCluster) {
				all := w.start(3)
				w.wantAlive(10*time.Second, "n1 n2 n3", all...)
				one, two := all[0], all[1]
				lost := 0
				watched := make(chan struct{})
				stop := make(chan struct{})

				go func() {
					defer close(watched)
					for {
						if !strings.Contains(aliveNames(one), "n2") {
							lost++
						}
						select {
						case <-stop:
							return
						case <-time.After(20 * time.Millisecond):
						}
					}
				}()

				for i := range 3 {
					two.SetMeta(func(m *Meta) { m.HTTP = strings.Repeat("x", i+1) }) // raise memberlist's incarnation number for the node
					time.Sleep(2 * time.Second)
					two = two.upgrade(tt.gap)
					w.eventually(2*time.Second, "all know each other again", func() bool {
						return aliveNames(two) == "n1 n2 n3" && aliveNames(one) == "n1 n2 n3"
					})
					w.wantCall(one, two)
					w.wantCall(two, one)
				}

				close(stop)
				<-watched
				if (lost > 0) != tt.noticed {
					t.Errorf("peer saw the node as dead %d times, want any: %t", lost, tt.noticed)
				}

				for _, m := range one.Members() {
					if m.ID == two.id.ID && m.Incarnation != two.id.Incarnation() {
						t.Errorf("node returned as incarnation %x, want %x", m.Incarnation, two.id.Incarnation())
					}
				}

				if n := len(one.Members()); n != 3 {
					t.Errorf("%d members, want 3", n)
				}
				two.SetMeta(func(m *Meta) { m.Draining = true })
				w.eventually(5*time.Second, "metadata from the new binary arrives", func() bool {
					for _, m := range one.Members() {
						if m.ID == two.id.ID {
							return m.Meta.Draining
						}
					}
					return false
				})
			})
		})
	}
}

// After an upgrade the node is ready when the first peer replies, even if others are unreachable.
func TestResumeWaitsForFirstPeerOnly(t *testing.T) {
	inBubble(t, func(w *testCluster) {
		all := w.start(3)
		w.wantAlive(10*time.Second, "n1 n2 n3", all...)
		w.net.Isolate("n3") // connections to n3 hang
		start := time.Now()
		next := all[1].upgrade(0)
		w.eventually(time.Second, "a peer is found", func() bool { return aliveNames(next) != "n2" })
		if took := time.Since(start); took > 500*time.Millisecond {
			t.Errorf("finding the reachable peer took %v", took)
		}
		w.net.Heal()
	})
}

// After an upgrade the node joins its known peers without DNS lookups.
func TestResumeSkipsDNS(t *testing.T) {
	inBubble(t, func(w *testCluster) {
		all := w.start(3)
		w.wantAlive(10*time.Second, "n1 n2 n3", all...)
		next := all[1].prepareUpgrade(0)
		next.cfg.Join = []string{"n1.example:7400"}
		next.resolver = func(ctx context.Context, _ string) ([]netip.Addr, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		next.run()
		w.wantAlive(500*time.Millisecond, "n1 n2 n3", next)
	})
}

func TestInheritedSocketsAreReusedWhenAddressMatches(t *testing.T) {
	addr := testenv.FreeAddr(t)
	tcp, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}

	udp, err := net.ListenPacket("udp", addr)
	if err != nil {
		t.Fatal(err)
	}

	files := func() (*os.File, *os.File) {
		a, err := tcp.(*net.TCPListener).File()
		if err != nil {
			t.Fatal(err)
		}

		b, err := udp.(*net.UDPConn).File()
		if err != nil {
			t.Fatal(err)
		}
		return a, b
	}

	a, b := files()
	c, d := files()
	tcp.Close()
	udp.Close()

	fits := InheritedNetwork(a, b)
	l, err := fits.Listen(addr)
	if err != nil {
		t.Fatal(err)
	}

	p, err := fits.ListenPacket(addr)
	if err != nil {
		t.Fatal(err)
	}
	if l.Addr().String() != addr || p.LocalAddr().String() != addr {
		t.Errorf("bound to %v and %v, want %v", l.Addr(), p.LocalAddr(), addr)
	}
	if _, err := net.Listen("tcp", addr); err == nil {
		t.Error("the inherited socket is not listening")
	}
	l.Close()
	p.Close()

	moved := InheritedNetwork(c, d)
	other, err := moved.Listen("127.0.0.2:0")
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()

	if !strings.HasPrefix(other.Addr().String(), "127.0.0.2:") {
		t.Errorf("bound to %v, want the requested address", other.Addr())
	}
	again, err := net.Listen("tcp", addr)
	if err != nil {
		t.Errorf("the unused inherited socket is still open: %v", err)
	} else {
		again.Close()
	}
}

func TestIsBoundTo(t *testing.T) {
	for bound, tests := range map[string]map[string]bool{
		"10.0.0.1:7400": {"10.0.0.1:7400": true, "10.0.0.1:0": true, "10.0.0.2:7400": false, "10.0.0.1:7401": false, ":7400": false, "nonsense": false},
		"[::]:7400":     {":7400": true, "0.0.0.0:7400": true, "[::]:7400": true, "10.0.0.1:7400": false, ":7401": false},
	} {
		have, err := net.ResolveTCPAddr("tcp", bound)
		if err != nil {
			t.Fatal(err)
		}

		for addr, want := range tests {
			if got := isBoundTo(have, addr); got != want {
				t.Errorf("isBoundTo(%s, %q) = %t, want %t", bound, addr, got, want)
			}
		}
	}
}

func TestResumeIdentity(t *testing.T) {
	dir := t.TempDir()
	first, err := OpenIdentity(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer first.Close()

	if err := first.SetClusterID("blue"); err != nil {
		t.Fatal(err)
	}
	second, err := ResumeIdentity(dir, first.Lock(), first.ID, first.Incarnation())
	if err != nil {
		t.Fatal(err)
	}
	if second.ID != first.ID || second.Incarnation() != first.Incarnation() || second.ClusterID != "blue" {
		t.Errorf("%+v, want the same as %+v", second, first)
	}
	if _, err := OpenIdentity(dir); err == nil {
		t.Error("the directory is not locked")
	}

	elsewhere, err := OpenIdentity(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer elsewhere.Close()

	open, err := os.Open(filepath.Join(dir, lockFile)) // a separate open file, which does not hold the lock
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()

	for name, try := range map[string]struct {
		lock *os.File
		id   string
		boot uint64
	}{
		"another directory's lock": {elsewhere.Lock(), first.ID, first.Incarnation()},
		"not the lock":             {open, first.ID, first.Incarnation()},
		"another id":               {first.Lock(), elsewhere.ID, first.Incarnation()},
		"another boot":             {first.Lock(), first.ID, first.Incarnation() + 1<<32},
		"no lock":                  {nil, first.ID, first.Incarnation()},
	} {
		if i, err := ResumeIdentity(dir, try.lock, try.id, try.boot); err == nil {
			t.Errorf("%s: resumed as %+v", name, i)
		}
	}
}

func TestDeriveKeysReusesOnlyMatchingRoots(t *testing.T) {
	known := mustKeys("a secret that was derived before, long enough", "an older secret, which is long enough too").Roots()
	roots := map[[2]string][]byte{}
	deriveOnce := func(secret, name string) []byte {
		key := [2]string{secret, name}
		if roots[key] == nil {
			roots[key] = deriveRoot(secret, name)
		}
		return roots[key]
	}

	at := func(secret, old, name string) {
		t.Helper()
		k, err := DeriveKeys(known, secret, old, name)
		if err != nil {
			t.Fatal(err)
		}
		if fresh, err := deriveKeys(secret, old, name, deriveOnce); err != nil || string(k.Derive("x")) != string(fresh.Derive("x")) || string(k.DeriveOld("x")) != string(fresh.DeriveOld("x")) {
			t.Errorf("the keys of %q, %q in %q differ from freshly derived ones (%v)", secret, old, name, err)
		}
	}

	at("a secret that was derived before, long enough", "", "test")
	at("a secret that was derived before, long enough", "an older secret, which is long enough too", "test")
	at("an older secret, which is long enough too", "a secret that was derived before, long enough", "test")
	at("another secret that is long enough for this", "", "test")
	at("a secret that was derived before, long enough", "", "other")
	known[0].Root = known[0].Root[:16]
	at("a secret that was derived before, long enough", "", "test")
	known = nil
	at("a secret that was derived before, long enough", "", "test")
}
