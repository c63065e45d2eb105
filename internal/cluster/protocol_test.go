package cluster

import (
	"encoding/hex"
	"testing"
	"time"
)

func withProtocol(version uint8) nodeOption { return withMeta(Meta{Protocol: version}) }

// n2 works with both other nodes, and gossips each to the other.
func TestOnlyAdjacentProtocolsBecomeMembers(t *testing.T) {
	inBubble(t, func(w *testCluster) {
		w.seed = append(w.seed, "10.0.0.3:7400")
		n1 := w.node(1, withProtocol(1)).run()
		n2 := w.node(2, withProtocol(2)).run()
		n3 := w.node(3, withProtocol(3)).run()
		w.wantFaults(map[*testNode][]PeerFault{
			n1: {{Kind: ProtocolMismatch, Addr: "10.0.0.3:7400", Protocol: 3}},
			n3: {{Kind: ProtocolMismatch, Addr: "10.0.0.1:7400", Protocol: 1}},
		})
		w.wantNoFaults(15*time.Second, n2)
		w.wantAlive(0, "n1 n2", n1)
		w.wantAlive(0, "n1 n2 n3", n2)
		w.wantAlive(0, "n2 n3", n3)

		for _, n := range []*testNode{n1, n3} {
			w.wantCall(n, n2)
			w.wantCall(n2, n)
		}
	})
}

// An in-place upgrade keeps the incarnation, so the node would stay a member if it still acknowledged UDP probes.
func TestMemberThatSkipsProtocolIsDeadUntilCompatible(t *testing.T) {
	inBubble(t, func(w *testCluster) {
		n := w.start(3)
		w.wantAlive(3*time.Second, "n1 n2 n3", n...)
		upgrade := func(version uint8) {
			n[2].SkipLeave()
			n[2].kill()
			n[2] = w.node(3, withIdentity(n[2].id), withProtocol(version))
			n[2].Resume(w.seed)
			n[2].run()
		}

		upgrade(Protocol + 2)
		fault := faultAt(ProtocolMismatch, 3)
		fault.Protocol = Protocol + 2
		w.wantFaults(map[*testNode][]PeerFault{n[0]: {fault}, n[1]: {fault}})
		w.wantAlive(5*time.Second, "n1 n2", n[0], n[1])

		upgrade(Protocol + 1)
		w.wantAlive(15*time.Second, "n1 n2 n3", n...)
		w.wantFaults(map[*testNode][]PeerFault{n[0]: nil, n[1]: nil, n[2]: nil})
	})
}

func TestHelloGolden(t *testing.T) {
	h := helloMessage{kind: kindFrames, protocol: 3, incarnation: 12, cluster: "c"}
	if got, want := hex.EncodeToString(h.append(nil)), "4603000000000000000c0163"; got != want {
		t.Errorf("hello = %s, want %s", got, want)
	}
}
