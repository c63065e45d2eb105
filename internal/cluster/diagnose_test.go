package cluster

import (
	"crypto/tls"
	"encoding/hex"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// faultDeadline leaves a node's health monitor four of the 15 seconds in which a fault must be logged.
const faultDeadline = 11 * time.Second

func faultAt(kind FaultKind, number int) PeerFault {
	return PeerFault{Kind: kind, Addr: ipOf(number) + ":7400", Name: nameOf(number)}
}

// wantFaults waits until each node reports exactly the given faults.
func (tc *testCluster) wantFaults(want map[*testNode][]PeerFault) {
	tc.t.Helper()
	deadline := time.Now().Add(faultDeadline)
	for n, faults := range want {
		for !slices.Equal(n.PeerFaults(), faults) {
			if time.Now().After(deadline) {
				tc.t.Fatalf("%s.PeerFaults() = %v, want %v", n.name, n.PeerFaults(), faults)
			}
			time.Sleep(50 * time.Millisecond)
		}
	}
}

func (tc *testCluster) wantNoFaults(during time.Duration, nodes ...*testNode) {
	tc.t.Helper()
	for until := time.Now().Add(during); time.Now().Before(until); time.Sleep(100 * time.Millisecond) {
		for _, n := range nodes {
			if faults := n.PeerFaults(); faults != nil {
				tc.t.Fatalf("%s.PeerFaults() = %v, want none", n.name, faults)
			}
		}
	}
}

func TestBlockedProtocolIsReportedOnBothSides(t *testing.T) {
	for name, tt := range map[string]struct {
		block      func(w *testCluster, peer string)
		peers, own FaultKind // as seen from n1 and n2, and from n3
	}{
		"inbound UDP": {func(w *testCluster, p string) { w.net.DropUDP(p, "n3") }, UDPBlocked, UDPBlocked},
		"inbound TCP": {func(w *testCluster, p string) { w.net.DropTCP(p, "n3") }, TCPBlocked, InboundTCPFault},
		"all TCP":     {func(w *testCluster, p string) { w.net.DropTCP(p, "n3"); w.net.DropTCP("n3", p) }, TCPBlocked, TCPBlocked},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(w *testCluster) {
				n := w.start(3)
				w.wantAlive(3*time.Second, "n1 n2 n3", n...)
				w.wantNoFaults(4100*time.Millisecond, n...) // the fault starts just after a round
				tt.block(w, "n1")
				tt.block(w, "n2")
				want := map[*testNode][]PeerFault{
					n[0]: {faultAt(tt.peers, 3)}, n[1]: {faultAt(tt.peers, 3)}, n[2]: {faultAt(tt.own, 1), faultAt(tt.own, 2)},
				}

				w.wantFaults(want)
				for range 20 {
					time.Sleep(time.Second)
					for node, faults := range want {
						if got := node.PeerFaults(); !slices.Equal(got, faults) {
							t.Fatalf("%s.PeerFaults() changed to %v, want %v", node.name, got, faults)
						}
					}
				}

				w.net.Heal()
				w.wantFaults(map[*testNode][]PeerFault{n[0]: nil, n[1]: nil, n[2]: nil})
			})
		})
	}
}

func TestWrongSecretIsReportedOnBothSides(t *testing.T) {
	inBubble(t, func(w *testCluster) {
		n := w.start(3)
		w.wantAlive(3*time.Second, "n1 n2 n3", n...)
		n[2].kill()
		w.wantNoFaults(40*time.Second, n[0], n[1]) // until the join loop has slowed down

		wrong := w.node(3, withIdentity(identityAt(3, 2)), withKeys(otherKeys())).run()
		w.wantFaults(map[*testNode][]PeerFault{
			n[0]: {faultAt(SecretMismatch, 3)}, n[1]: {faultAt(SecretMismatch, 3)},
			wrong: {{Kind: SecretMismatch, Addr: "10.0.0.1:7400"}, {Kind: SecretMismatch, Addr: "10.0.0.2:7400"}},
		})
		wrong.kill()
		fixed := w.node(3, withIdentity(identityAt(3, 3))).run()
		w.wantFaults(map[*testNode][]PeerFault{n[0]: nil, n[1]: nil, fixed: nil})
	})
}

func TestPartitionAndPacketLossAreNotFaults(t *testing.T) {
	inBubble(t, func(w *testCluster) {
		n := w.start(3)
		w.wantAlive(3*time.Second, "n1 n2 n3", n...)
		w.net.Isolate("n3")
		w.wantNoFaults(15*time.Second, n...)
		w.net.Heal()
		w.net.Loss(0.3)
		w.net.Delay(120*time.Millisecond, 0) // above memberlist's probe timeout
		w.wantNoFaults(30*time.Second, n...)
		w.net.Loss(0)
		w.net.Delay(0, 0)
	})
}

type lockedBuffer struct {
	mu sync.Mutex
	b  strings.Builder
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func TestUnauthenticatedTrafficCausesNoFault(t *testing.T) {
	inBubble(t, func(w *testCluster) {
		var log lockedBuffer
		w.log = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
		n := w.start(2)
		w.wantAlive(3*time.Second, "n1 n2", n...)
		w.log = slog.New(slog.DiscardHandler)

		// crypto/tls quotes the protocol versions that a client offers.
		scanner := w.net.Host("scanner", "10.0.9.1")
		conn, err := scanner.Dial(t.Context(), "10.0.0.1:7400")
		if err != nil {
			t.Fatal(err)
		}

		_ = tls.Client(conn, &tls.Config{ServerName: "n1", MaxVersion: tls.VersionTLS12}).Handshake()
		conn.Close()
		w.wantNoFaults(2*time.Second, n...)
		if !strings.Contains(log.String(), `err="invalid TLS handshake"`) {
			t.Errorf("the log does not have the fixed error text:\n%s", log.String())
		}

		w.node(9, withKeys(otherKeys())).run() // neither a member nor a join address
		forged := newPacketSealer(otherKeys(), Protocol)
		for i := range 200 {
			udp, err := w.net.Host(fmt.Sprint("sender", i), fmt.Sprint("10.0.8.", i+1)).ListenPacket(":7400")
			if err != nil {
				t.Fatal(err)
			}

			probe := probePacket{ack: i%2 == 0, cannotConnect: true, node: "10.0.0.2:7400"}.encode()
			for _, packet := range [][]byte{probe, forged.seal(nil, probe)} {
				_, _ = udp.WriteTo(packet, net.UDPAddrFromAddrPort(netip.MustParseAddrPort("10.0.0.1:7400")))
			}
			w.wantNoFaults(100*time.Millisecond, n...)
		}

		n[0].paths.mu.Lock()
		defer n[0].paths.mu.Unlock()
		if got := len(n[0].paths.byAddr); got != 1 {
			t.Errorf("n1 keeps state for %d addresses, want 1", got)
		}
		if got := strings.Count(log.String(), "\n"); got > 2 {
			t.Errorf("%d warnings, want at most one for each node:\n%s", got, log.String())
		}
	})
}

func TestJoinAddressWithoutUDPIsNotAFault(t *testing.T) {
	if got := (probeResult{id: "a"}).classify(""); got != noFault {
		t.Errorf("classify = %v, want no fault for an address that no member advertises", got)
	}
}

func TestProbePacketGolden(t *testing.T) {
	p := probePacket{ack: true, cannotConnect: true, nonce: probeNonce{1, 2, 3, 4, 5, 6, 7, 8}, node: "n1"}
	b := p.encode()
	if got, want := hex.EncodeToString(b), "c001030102030405060708026e31"; got != want {
		t.Errorf("encode = %s, want %s", got, want)
	}
	if got, ok := parseProbePacket(append(b, "a later field"...)); !ok || got != p {
		t.Errorf("parseProbePacket = %+v, %t; want %+v", got, ok, p)
	}

	for i := range b {
		if _, ok := parseProbePacket(b[:i]); ok {
			t.Errorf("parseProbePacket accepts the first %d bytes", i)
		}
	}
}
