package uwsgilegion

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/testenv/memnet"
)

// runningMember is a Member with its Run goroutine.
type runningMember struct {
	*Member
	deps Deps
	stop func()
}

func startMember(t *testing.T, cfg Config, deps Deps, resume *State) *runningMember {
	t.Helper()
	m, err := Open(cfg, deps, resume)
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		if err := m.Run(ctx); err != nil {
			t.Error(err)
		}
	})

	stop := func() { cancel(); running.Wait() }
	t.Cleanup(stop)
	return &runningMember{m, deps, stop}
}

// startLegion starts members n0, n1 and so on, and waits until they have elected a lord.
func startLegion(t *testing.T, quorum int, valors ...int) (*memnet.Net, []*runningMember) {
	network := memnet.New(t)
	var nodes []netip.AddrPort
	for i := range valors {
		nodes = append(nodes, netip.MustParseAddrPort(fmt.Sprintf("10.0.0.%d:4242", i+1)))
	}

	var members []*runningMember
	for i, valor := range valors {
		name := fmt.Sprint("n", i)
		cfg := Config{Legion: "l", Name: name, Addr: nodes[i], Nodes: nodes, Cipher: testCipher(), Valor: valor, Quorum: quorum, Scroll: name}
		deps := Deps{Clock: memnet.NewClock(1, time.Hour), ListenPacket: network.Host(name, nodes[i].Addr().String()).ListenPacket}
		members = append(members, startMember(t, cfg, deps, nil))
		time.Sleep(700 * time.Millisecond)
	}

	time.Sleep(3 * DefaultFreq)
	return network, members
}

func expectElected(t *testing.T, members []*runningMember, want *runningMember) {
	t.Helper()
	for _, m := range members {
		if v := m.View(); v.Elected != (m == want) {
			t.Fatalf("%s has Elected = %v: %+v", m.cfg.Name, v.Elected, v)
		}
	}
}

func TestLordFollowsValorDeathAndPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network, m := startLegion(t, 2, 90, 80, 70, 0)
		expectElected(t, m, m[0])

		<-m[0].Changed()
		m[2].SetValor(100)
		time.Sleep(time.Second)
		expectElected(t, m, m[2])
		if len(m[0].Changed()) == 0 {
			t.Error("the former lord was not notified")
		}

		m[2].stop()
		rest := []*runningMember{m[0], m[1], m[3]}
		time.Sleep(DefaultFreq + time.Second)
		expectElected(t, rest, m[0])

		network.Isolate("n0")
		time.Sleep(DefaultTolerance + DefaultFreq)
		expectElected(t, rest, m[1])
	})
}

func TestScrollAndClaimReachPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, m := startLegion(t, 0, 90, 80)
		if v := m[1].View(); v.Peers[0].Scroll != "n0" || v.CohortLord {
			t.Fatalf("got %+v", v)
		}
		if err := m[0].SetScroll("new"); err != nil {
			t.Fatal(err)
		}

		m[0].SetLord(true)
		time.Sleep(DefaultFreq + time.Second)
		if v := m[1].View(); v.Peers[0].Scroll != "new" || !v.Peers[0].Cohort || !v.CohortLord || v.UWSGILord {
			t.Errorf("got %+v", v)
		}
	})
}

func TestJunkDoesNotSilenceMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network, m := startLegion(t, 2, 90, 80)
		conn, err := network.Host("attacker", "10.0.0.99").ListenPacket(":1")
		if err != nil {
			t.Fatal(err)
		}

		const count = 300
		for i := range count {
			junk := testCipher().Encode(alone('a', 99))[:i%100]
			if _, err := conn.WriteTo(junk, net.UDPAddrFromAddrPort(m[0].cfg.Addr)); err != nil {
				t.Fatal(err)
			}

			time.Sleep(100 * time.Millisecond)
			expectElected(t, m, m[0])
			if age := m[1].View().Peers[0].Age; age > DefaultFreq*11/10 {
				t.Fatalf("the lord was silent for %v", age)
			}
		}

		if got := m[0].View().Rejected; got != count {
			t.Errorf("rejected %d datagrams, want %d", got, count)
		}
	})
}

func TestResumeKeepsLord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, m := startLegion(t, 0, 90, 80)
		m[0].SetLord(true)
		m[0].Keep()
		m[0].stop()
		var state State
		text, _ := json.Marshal(m[0].Export())
		if err := json.Unmarshal(text, &state); err != nil {
			t.Fatal(err)
		}

		time.Sleep(time.Second)
		m[0] = startMember(t, m[0].cfg, m[0].deps, &state)
		for range 2 * DefaultTolerance / time.Second {
			expectElected(t, m, m[0])
			time.Sleep(time.Second)
		}

		if v := m[1].View(); v.Rejected != 0 || v.Votes != 2 || v.Peers[0].UUID != state.UUID || !v.CohortLord {
			t.Errorf("got %+v", v)
		}
	})
}
