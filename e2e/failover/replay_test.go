//go:build integration

package failover

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/heartbeat"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/safety"
	"github.com/cohortd/cohort/e2e/internal/vnet"
)

// TestForgedAndReplayedPacketsHaveNoEffect floods the nodes with 10,000 forged datagrams per second, and replays
// recorded traffic immediately, after restarts and after a change of lord. Neither the lord nor the membership may
// change, and failover must still work.
func TestForgedAndReplayedPacketsHaveNoEffect(t *testing.T) {
	t.Parallel()
	f := newFaultCluster(t, clusterSetup{virtualNetwork: true, run: []string{"plain", "no-term"}})
	n1, n2, n3 := f.Nodes[0], f.Nodes[1], f.Nodes[2]
	during := 4 * time.Second
	if harness.IsLong(t) {
		during = 30 * time.Second
	}

	// The first recording says that n1 is draining and n2 is lord, so accepting a replay would have a visible effect.
	f.network.Record(true)
	undrain := drain(f)
	f.awaitLord(n2)

	time.Sleep(2 * time.Second) // capture announcements, probes and state exchanges
	recorded := f.network.Record(false)
	undrain()
	f.awaitLord(n1)

	recorded = append(recorded, f.network.Record(true)...)
	if len(recorded) < 100 {
		t.Fatalf("recorded only %d packets, want at least 100 to replay", len(recorded))
	}
	at := heartbeat.Now()
	epoch := f.awaitLord(n1)
	members := f.members()

	sent := f.floodPackets(during, recorded)
	t.Logf("%d packets in %v", sent, during)
	if sent < int(during/time.Second)*5000 {
		t.Errorf("sent only %d packets in %v, too few for a flood", sent, during)
	}
	f.checkUnchanged("junk and replays", at, epoch, members)

	// Restart the nodes, so that the recorded packets belong to previous incarnations.
	n2.Stop() // also records its leave message
	n2.Start()
	f.WaitReady() // n1 would lose its lease with two of three nodes down

	n3.Kill()
	n3.Start()
	f.WaitReady()
	harness.WaitUntil(t, "two members have new incarnations", func() bool {
		now := f.members()
		return now[1].boot > members[1].boot && now[2].boot > members[2].boot
	})

	recorded = append(recorded, f.network.Record(true)...)
	at = heartbeat.Now()
	epoch = f.awaitLord(n1)
	members = f.members()
	f.replayAll(recorded)
	f.checkUnchanged("replays after restarts", at, epoch, members)

	n1.Kill()
	f.awaitLord(n2)
	n1.Start()
	at = heartbeat.Now()
	epoch = f.awaitLord(n1)
	f.WaitReady()

	recorded = append(recorded, f.network.Record(false)...)
	members = f.members()
	f.replayAll(recorded)
	f.checkUnchanged("replays after changes of lord", at, epoch, members)

	var flooding sync.WaitGroup
	flooding.Go(func() { f.floodPackets(3*time.Second, recorded) })
	time.Sleep(500 * time.Millisecond)
	at = heartbeat.Now()
	n1.Kill()
	_, start := f.awaitNextEpoch(epoch)
	if took, limit := start-at, safety.ReleaseFailoverBound.During(at, start); took > limit {
		t.Errorf("failover during the flood took %v, want at most %v", took, limit)
	}

	flooding.Wait()
	n1.Start()
	f.awaitLord(n1)
	f.stopAndVerify(false, 0)
}

// floodPackets sends 10,000 packets per second to the nodes and returns the number sent. One third are random bytes,
// one third are recorded packets with a flipped bit, and one third are exact replays.
func (f *faultCluster) floodPackets(during time.Duration, recorded [][]byte) int {
	rng := rand.New(rand.NewPCG(1, 2))
	start, sent := time.Now(), 0
	for time.Since(start) < during {
		for due := int(time.Since(start) / (100 * time.Microsecond)); sent < due; sent++ {
			to, old := rng.IntN(len(f.Nodes)), recorded[rng.IntN(len(recorded))]
			switch sent % 3 {
			case 0:
				junk := make([]byte, rng.IntN(1400))
				for i := range junk {
					junk[i] = byte(rng.Uint32())
				}
				from := []netip.Addr{vnet.NonMemberAddr, f.network.Ports[(to+1)%3].Addr}[rng.IntN(2)]
				f.network.Inject(from, to, 7400, junk)
			case 1:
				if payload := udpPayload(old); len(payload) > 0 {
					payload[rng.IntN(len(payload))] ^= 1 << rng.IntN(8)
					f.network.Inject(netip.AddrFrom4([4]byte(old[12:16])), int(old[19])-1, 7400, payload)
				}
			case 2:
				f.network.Replay(old)
			}
		}
		time.Sleep(time.Millisecond)
	}
	return sent
}

// udpPayload returns a copy of the payload of a UDP packet, or nil for other protocols.
func udpPayload(packet []byte) []byte {
	headers := int(packet[0]&15) * 4
	if packet[9] != syscall.IPPROTO_UDP || len(packet) < headers+8 {
		return nil
	}
	return slices.Clone(packet[headers+8:])
}

// replayAll replays all packets twice: in their original order and shuffled.
func (f *faultCluster) replayAll(recorded [][]byte) {
	for range 2 {
		for i, packet := range recorded {
			f.network.Replay(packet)
			if i%50 == 0 {
				time.Sleep(5 * time.Millisecond)
			}
		}
		recorded = slices.Clone(recorded)
		rand.New(rand.NewPCG(3, 4)).Shuffle(len(recorded), func(i, j int) { recorded[i], recorded[j] = recorded[j], recorded[i] })
	}
	time.Sleep(3 * time.Second) // an effect may only become visible after a state exchange
}

// memberState is the part of a member's status that forged packets must not change.
type memberState struct {
	name, id, role string
	alive          bool
	boot           uint32
}

// members returns n1's view of each node. The entry of an unknown or dead node is zero.
func (f *faultCluster) members() [3]memberState {
	f.T.Helper()
	var out [3]memberState
	var s api.Status
	harness.WaitUntil(f.T, "n1 returns its status", func() (ok bool) {
		var err error
		s, err = f.Nodes[0].Status()
		return err == nil
	})

	for _, m := range s.Members {
		for i, p := range f.Nodes {
			if m.Name == p.Name && m.Alive {
				out[i] = memberState{m.Name, m.ID, m.Role, m.Alive, m.Incarnation}
			}
		}
	}
	return out
}

// checkUnchanged fails the test if the epoch or the membership changed since at.
func (f *faultCluster) checkUnchanged(by string, at time.Duration, epoch uint64, members [3]memberState) {
	f.T.Helper()
	f.checkEpochUnchanged(epoch, at)
	now := f.members()
	for tries := 0; now != members && tries < 50; tries++ { // a stalled node is suspected only briefly; the effect of a replay would persist
		time.Sleep(100 * time.Millisecond)
		now = f.members()
	}
	if now != members {
		f.T.Errorf("%s: members are %+v, want %+v as before", by, now, members)
	}
}
