//go:build integration

package e2e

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
)

// TestHostilePackets sends nodes 10,000 datagrams a second of whatever a stranger on the wire can make, records what
// nodes say to each other and sends it again, at once, after restarts and after a change of lord. Nothing of it changes
// who is lord or who is a member, and it does not keep another from taking over.
func TestHostilePackets(t *testing.T) {
	t.Parallel()
	f := newField(t, setup{wired: true, run: []string{"obey", "deaf"}})
	n1, n2, n3 := f.nodes[0], f.nodes[1], f.nodes[2]
	during := 4 * time.Second
	if long {
		during = 30 * time.Second
	}

	// What is recorded first also says that n1 is draining and that n2 rules: believed again, it would be so.
	f.wire.record(true)
	goOn := drain(f)
	f.rules(n2)
	time.Sleep(2 * time.Second) // announcements, probes, exchanges of state
	kept := f.wire.record(false)
	goOn()
	f.rules(n1)
	kept = append(kept, f.wire.record(true)...)
	if len(kept) < 100 {
		t.Fatalf("%d packets between the nodes, want more to send again", len(kept))
	}
	at := heartbeat.Now()
	epoch := f.rules(n1)
	members := f.members()

	sent := f.flood(during, kept)
	t.Logf("%d packets in %v", sent, during)
	if sent < int(during/time.Second)*5000 {
		t.Errorf("%d packets in %v are too few to call it a flood", sent, during)
	}
	f.unchanged("junk and replays", at, epoch, members)

	// From here on every node has been somebody else before: what was recorded is of boots that are dead.
	n2.stop() // its farewell is on the record too
	n2.start()
	f.ready() // with two of three gone, n1 would not rule on for long
	n3.kill()
	n3.start()
	f.ready()
	until(t, "three members, two of new boots", func() bool {
		now := f.members()
		return now[1].boot > members[1].boot && now[2].boot > members[2].boot
	})
	kept = append(kept, f.wire.record(true)...)
	at = heartbeat.Now()
	epoch = f.rules(n1)
	members = f.members()
	f.replayAll(kept)
	f.unchanged("replays after restarts", at, epoch, members)

	n1.kill()
	f.rules(n2)
	n1.start()
	at = heartbeat.Now()
	epoch = f.rules(n1)
	f.ready()
	kept = append(kept, f.wire.record(false)...)
	members = f.members()
	f.replayAll(kept)
	f.unchanged("replays after changes of lord", at, epoch, members)

	var flooding sync.WaitGroup
	flooding.Go(func() { f.flood(3*time.Second, kept) })
	time.Sleep(500 * time.Millisecond)
	at = heartbeat.Now()
	n1.kill()
	_, began := f.next(epoch)
	if took, most := began-at, afterTicket.during(at, began); took > most {
		t.Errorf("a lord dies in the flood: the next daemons ran after %v, want at most %v", took, most)
	}
	flooding.Wait()
	n1.start()
	f.rules(n1)
	f.finish(false, 0)
}

// flood sends 10,000 packets a second to all nodes: a third are bytes without any sense, a third recorded ones with a bit
// flipped, a third recorded ones as they were. It says how many it sent.
func (f *field) flood(during time.Duration, kept [][]byte) int {
	rng := rand.New(rand.NewPCG(1, 2))
	began, sent := time.Now(), 0
	for time.Since(began) < during {
		for due := int(time.Since(began) / (100 * time.Microsecond)); sent < due; sent++ {
			to, old := rng.IntN(len(f.nodes)), kept[rng.IntN(len(kept))]
			switch sent % 3 {
			case 0:
				junk := make([]byte, rng.IntN(1400))
				for i := range junk {
					junk[i] = byte(rng.Uint32())
				}
				from := []netip.Addr{outsider, f.wire.ports[(to+1)%3].addr}[rng.IntN(2)]
				f.wire.inject(from, to, 7400, junk)
			case 1:
				if payload := datagram(old); len(payload) > 0 {
					payload[rng.IntN(len(payload))] ^= 1 << rng.IntN(8)
					f.wire.inject(netip.AddrFrom4([4]byte(old[12:16])), int(old[19])-1, 7400, payload)
				}
			case 2:
				f.wire.replay(old)
			}
		}
		time.Sleep(time.Millisecond)
	}
	return sent
}

// datagram is a copy of what a UDP packet carries; empty for other packets.
func datagram(packet []byte) []byte {
	head := int(packet[0]&15) * 4
	if packet[9] != syscall.IPPROTO_UDP || len(packet) < head+8 {
		return nil
	}
	return slices.Clone(packet[head+8:])
}

// replayAll sends everything again, in its order and then in another one.
func (f *field) replayAll(kept [][]byte) {
	for range 2 {
		for i, packet := range kept {
			f.wire.replay(packet)
			if i%50 == 0 {
				time.Sleep(5 * time.Millisecond)
			}
		}
		kept = slices.Clone(kept)
		rand.New(rand.NewPCG(3, 4)).Shuffle(len(kept), func(i, j int) { kept[i], kept[j] = kept[j], kept[i] })
	}
	time.Sleep(3 * time.Second) // what it has done may take an exchange of state to be seen
}

// member is what the others must go on believing of a node.
type member struct {
	name, id, role string
	alive          bool
	boot           uint32
}

// members is what n1 says of each node; nothing of those it does not know.
func (f *field) members() [3]member {
	f.t.Helper()
	var out [3]member
	var s api.Status
	until(f.t, "n1 says who is here", func() (ok bool) {
		var err error
		s, err = f.nodes[0].status()
		return err == nil
	})
	for _, m := range s.Members {
		for i, p := range f.nodes {
			if m.Name == p.name && m.Alive {
				out[i] = member{m.Name, m.ID, m.Role, m.Alive, m.Boot}
			}
		}
	}
	return out
}

// unchanged says that since at nothing has come of what was sent.
func (f *field) unchanged(by string, at time.Duration, epoch uint64, members [3]member) {
	f.t.Helper()
	f.same(epoch, at)
	now := f.members()
	for tries := 0; now != members && tries < 50; tries++ { // who stood still is missed for a moment; what a replay does, stays
		time.Sleep(100 * time.Millisecond)
		now = f.members()
	}
	if now != members {
		f.t.Errorf("%s: members are %+v, want %+v as before", by, now, members)
	}
}
