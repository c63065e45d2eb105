package uwsgilegion

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"
)

const testUnix = 1_800_000_000

func testUUID(c byte) string { return strings.Repeat(string(c), uuidSize) }

func uwsgiPacket(id byte, valor int) Packet {
	return Packet{Legion: "l", Name: "n", UUID: testUUID(id), Valor: valor, Unix: testUnix}
}

func at(d time.Duration) instant { return instant{time.Hour + d, testUnix + int64(d/time.Second)} }

// fixture drives one election, whose UUID consists of the digit 5.
type fixture struct {
	*election
	t       *testing.T
	elapsed time.Duration
}

// newFixture returns a member that has been alone long enough to be elected.
func newFixture(t *testing.T, valor, quorum int) *fixture {
	f := &fixture{election: newElection(Config{Legion: "l", Name: "n", Valor: valor, Quorum: quorum}, testUUID('5'), 1, at(0)), t: t}
	f.run(2 * DefaultFreq)
	return f
}

func (f *fixture) now() instant { return at(f.elapsed) }

// run advances the time, and delivers the given packets once per second.
func (f *fixture) run(d time.Duration, packets ...Packet) View {
	f.t.Helper()
	for range d / time.Second {
		f.elapsed += time.Second
		for _, p := range packets {
			p.Unix = f.now().unix
			if err := f.receive(p, "", f.now()); err != nil {
				f.t.Fatal(err)
			}
		}
		f.announce(f.now())
	}
	return f.view(f.now())
}

// agreeing returns the announcement of a uWSGI node that knows only itself and the fixture.
func (f *fixture) agreeing(id byte, valor int) Packet {
	p := uwsgiPacket(id, valor)
	p.Checksum, p.Vote = memberChecksum(valor, p.UUID)+memberChecksum(f.Valor, f.UUID), Vote{f.Valor, f.UUID}
	if self := (Vote{valor, p.UUID}); self.outranks(p.Vote) {
		p.Vote = self
	}
	return p
}

// alone returns the announcement of a uWSGI node that knows no other member.
func alone(id byte, valor int) Packet {
	p := uwsgiPacket(id, valor)
	p.Checksum, p.Vote = memberChecksum(valor, p.UUID), Vote{valor, p.UUID}
	return p
}

func TestLoneMemberIsElectedAfterTwoIntervals(t *testing.T) {
	e := newElection(Config{Valor: 1}, testUUID('5'), 1, at(0))
	if e.view(at(2*DefaultFreq-1)).Elected || !e.view(at(2*DefaultFreq)).Elected {
		t.Error("the member was not elected after exactly two intervals")
	}
	if v := newFixture(t, 0, 0).run(0); v.Elected || v.Candidate != (Vote{}) {
		t.Errorf("an arbiter is a candidate: %+v", v)
	}
}

func TestElectionNeedsQuorumAndAgreement(t *testing.T) {
	f := newFixture(t, 50, 2)
	if f.run(time.Second).Elected {
		t.Fatal("elected without a quorum")
	}

	otherChecksum, otherVote := f.agreeing('a', 10), f.agreeing('a', 10)
	otherChecksum.Checksum++
	otherVote.Vote.UUID = testUUID('b')
	if f.run(time.Second, otherChecksum).Elected || f.run(time.Second, otherVote).Elected {
		t.Fatal("elected although a member disagrees")
	}
	if v := f.run(time.Second, f.agreeing('a', 10)); !v.Elected || !v.Quorate || v.Votes != 2 {
		t.Fatalf("not elected: %+v", v)
	}
	if !f.run(DefaultTolerance).Elected || f.run(time.Second).Elected {
		t.Fatal("the lord did not resign exactly when its quorum timed out")
	}
}

func TestLordResignsWhenMembersVoteAgainstIt(t *testing.T) {
	f := newFixture(t, 50, 0)
	f.run(time.Second, alone('a', 10))
	if !f.run(DefaultTolerance, alone('a', 10)).Elected || f.run(time.Second, alone('a', 10)).Elected {
		t.Error("the lord did not resign exactly after the tolerance")
	}
	f = newFixture(t, 50, 0)
	stronger := alone('a', 90)
	stronger.LordSince = testUnix
	if f.run(time.Second, stronger).Elected {
		t.Error("the lord did not yield to a stronger lord")
	}
}

func TestLordRemainsWhileOnlyChecksumsDiffer(t *testing.T) {
	f := newFixture(t, 50, 2)
	p := f.agreeing('a', 10)
	f.run(time.Second, p)
	p.Checksum++
	if v := f.run(2*DefaultTolerance, p); !v.Elected || v.Votes != 0 {
		t.Errorf("got %+v", v)
	}
}

func TestUWSGIClaimLastsForLockDelay(t *testing.T) {
	for name, end := range map[string]func(f *fixture, p Packet){
		"resigned":  func(f *fixture, p Packet) { p.LordSince = 0; f.run(time.Second, p) },
		"dead":      func(f *fixture, p Packet) { p.Dead = true; f.run(time.Second, p) },
		"timed out": func(f *fixture, _ Packet) { f.run(DefaultTolerance + time.Second) },
	} {
		f := newFixture(t, 50, 0)
		p := f.agreeing('a', 10)
		p.LordSince = testUnix
		if v := f.run(5*time.Second, p); !v.UWSGILord || v.CohortLord || !v.Peers[0].Lord || v.Peers[0].Cohort {
			t.Fatalf("got %+v", v)
		}

		end(f, p)
		if !f.run(LockDelay-time.Second).UWSGILord || f.run(time.Second).UWSGILord {
			t.Errorf("%s: the claim did not end exactly after the lock delay", name)
		}
	}
}

func TestPausedLordIsNotElectedByQueuedPackets(t *testing.T) {
	f := newFixture(t, 50, 2)
	p := f.agreeing('a', 10)
	f.run(time.Second, p)
	f.elapsed += 2 * DefaultTolerance
	if f.run(time.Second, p).Elected || f.run(3*DefaultFreq).Elected {
		t.Error("elected by a packet that was queued during the pause")
	}
	if !f.run(time.Second, p).Elected {
		t.Error("not elected by a current packet")
	}
}

func TestStalePacketsAreRejected(t *testing.T) {
	f := newFixture(t, 50, 0)
	deliver := func(offset int64, dead bool, want error, peers int) {
		t.Helper()
		p := alone('a', 10)
		p.Unix, p.Dead = f.now().unix+offset, dead
		if err := f.receive(p, "", f.now()); !errors.Is(err, want) || len(f.Peers) != peers {
			t.Fatalf("got %v and %d peers, want %v and %d", err, len(f.Peers), want, peers)
		}
	}

	deliver(-61, false, errSkew, 0)
	deliver(61, false, errSkew, 0)
	deliver(-60, false, nil, 1)
	deliver(0, false, nil, 1)
	deliver(-1, true, errReplay, 1)
	deliver(0, true, nil, 0)
	deliver(0, false, errReplay, 0) // a replay does not revive a dead member
	f.run(time.Second)
	deliver(0, false, nil, 1)
	f.run(10 * time.Second)
	deliver(-10, false, nil, 1)
	f.run(6 * time.Second)
	deliver(-16, false, errReplay, 0) // and does not keep a crashed one alive
}

func TestMemoryIsBounded(t *testing.T) {
	f := newFixture(t, 50, 0)
	for i := range 2 * maxDeparted {
		p := alone('a', 1)
		p.UUID, p.Dead = fmt.Sprintf("%036d", i), i < maxDeparted+10
		_ = f.receive(p, "", f.now()) // the later ones are refused
	}
	if len(f.Peers) != maxPeers || len(f.Departed) != maxDeparted {
		t.Errorf("%d peers and %d former members", len(f.Peers), len(f.Departed))
	}
	if f.run(3 * DefaultSkewTolerance); len(f.Peers)+len(f.Departed) != 0 {
		t.Errorf("%d peers and %d former members remain", len(f.Peers), len(f.Departed))
	}
}

func TestValorChangeWithdrawsOldValorOnlyFromUWSGI(t *testing.T) {
	f := newFixture(t, 50, 0)
	peer := newElection(Config{Legion: "l", Valor: 10}, testUUID('a'), 1, at(0))
	f.setLord(true, f.now())
	f.run(DefaultFreq + time.Second)
	if err := peer.receive(f.Sent, "", f.now()); err != nil {
		t.Fatal(err)
	}

	f.Valor = 60
	due := f.announce(f.now())
	if len(due) != 2 || !due[0].Dead || due[0].Valor != 50 || due[1].Dead || due[1].Valor != 60 {
		t.Fatalf("got %+v, want the death of valor 50 and then valor 60", due)
	}

	for _, p := range due {
		err := peer.receive(p, "", f.now())
		if v := peer.view(f.now()); err != nil || v.Elected || !v.CohortLord || len(v.Peers) != 1 || v.Peers[0].Valor != p.Valor {
			t.Errorf("after %+v the peer has %+v, %v", p, v, err)
		}
	}
}

// uwsgiTimer models when a uWSGI node announces: it waits for a datagram with a timeout in whole seconds, which is the
// interval less the length of the previous wait.
type uwsgiTimer struct{ waitingSince, timeout, announcedAt time.Duration }

func (u *uwsgiTimer) step(now time.Duration, datagram bool) (announce bool) {
	if !datagram && now < u.waitingSince+u.timeout {
		return false
	}
	waited := now.Truncate(time.Second) - u.waitingSince.Truncate(time.Second)
	announce = waited >= u.timeout
	if announce {
		waited, u.announcedAt = 0, now
	}
	u.waitingSince, u.timeout = now, DefaultFreq-waited
	return announce
}

// longestUWSGISilence runs cohort members that start at random times beside two uWSGI timers. If flapping is set, one
// member changes its valor constantly.
func longestUWSGISilence(seed uint64, members int, flapping bool) (longest time.Duration) {
	const tick = 50 * time.Millisecond
	random := rand.New(rand.NewPCG(seed, 0))
	phase := func() time.Duration { return time.Duration(random.Int64N(int64(DefaultFreq))) }
	timers := []*uwsgiTimer{{timeout: phase()}, {timeout: phase()}}
	var elections []*election
	for i := range members {
		elections = append(elections, newElection(Config{Legion: "l", Valor: 1}, testUUID('0'+byte(i)), 1, at(phase())))
	}

	var inFlight []Packet
	for now := time.Duration(0); now < time.Minute; now += tick {
		arrived := inFlight
		inFlight = nil
		for i, u := range timers {
			id := 'a' + byte(i)
			announce := u.step(now, false)
			for _, p := range arrived {
				announce = p.UUID != testUUID(id) && u.step(now, true) || announce
			}

			if announce {
				p := alone(id, 9)
				p.Unix = at(now).unix
				inFlight = append(inFlight, p)
			}
			if flapping || now > 5*DefaultFreq {
				longest = max(longest, now-u.announcedAt)
			}
		}

		if flapping {
			elections[0].Valor = 1 + random.IntN(100)
		}

		for _, e := range elections {
			if at(now).boot < e.ListeningSince {
				continue
			}
			for _, p := range arrived {
				_ = e.receive(p, "", at(now)) // the packets are valid
			}
			inFlight = append(inFlight, e.announce(at(now))...)
		}
	}
	return longest
}

func TestMembersDoNotSilenceUWSGI(t *testing.T) {
	for seed := range uint64(40) {
		members := 1 + int(seed%8)
		if got := longestUWSGISilence(seed, members, false); got >= 2*DefaultFreq {
			t.Errorf("seed %d: %d members silenced uWSGI for %v", seed, members, got)
		}
		if got := longestUWSGISilence(seed, members, true); got >= DefaultTolerance {
			t.Errorf("seed %d: %d members, one with a changing valor, silenced uWSGI for %v", seed, members, got)
		}
	}
}
