package node

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/testenv/memnet"
)

// sharedMachine is the network of one of several nodes on a machine.
type sharedMachine struct {
	*interfaces
	port int // replaces the configured cluster port
}

// onMachine puts a node on machine, with the given cluster port.
func onMachine(machine *interfaces, port int) machineOption {
	return func(b *simMachine) {
		b.host = machine.Host
		b.network = func(*memnet.Host) cluster.Network { return sharedMachine{machine, port} }
	}
}

func (s sharedMachine) Listen(string) (net.Listener, error) {
	return s.Host.Listen(fmt.Sprintf(":%d", s.port))
}

func (s sharedMachine) ListenPacket(addr string) (net.PacketConn, error) {
	return s.Host.ListenPacket(addr)
}

// Dial reaches only the bridge while the machine has no other address.
func (s sharedMachine) Dial(ctx context.Context, addr string) (net.Conn, error) {
	own, _ := s.Addresses() // cannot fail
	offline := len(own) == 1 && own[0].String() == bridgeIP
	if offline && netip.MustParseAddrPort(addr).Addr() != own[0] {
		return nil, syscall.ENETUNREACH
	}
	return s.Host.Dial(ctx, addr)
}

// seesAliveAt reports whether the live members that m knows have exactly the given addresses, which must be sorted.
func (m *simMachine) seesAliveAt(addrs ...string) bool {
	var alive []string
	for _, member := range m.running().cluster.Members() {
		if member.Alive {
			alive = append(alive, member.Addr)
		}
	}
	slices.Sort(alive)
	return slices.Equal(alive, addrs)
}

// wantAliveAt waits until seesAliveAt is true for every node.
func (c *simCluster) wantAliveAt(within time.Duration, addrs ...string) {
	c.t.Helper()
	c.eventually(within, fmt.Sprint("the members are at ", addrs), func() bool {
		return !slices.ContainsFunc(c.all(), func(b *simMachine) bool { return !b.seesAliveAt(addrs...) })
	})
}

func TestVoterAndGatewayJoinWhenTheirAddressAppearsLate(t *testing.T) {
	for name, tt := range map[string]struct {
		routed  time.Duration // how long the nodes reach their peers before they can choose the address
		gateway string        // its cluster-advertise
	}{
		"at once":                     {},
		"the nodes have met":          {routed: 1500 * time.Millisecond},
		"peers declared them dead":    {routed: 6 * time.Second},
		"the gateway has its address": {routed: 1500 * time.Millisecond, gateway: "10.0.0.3:7402"},
	} {
		t.Run(name, func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				voter := w.startReady(3, func(b *simMachine) {
					b.cfg.Cluster.Join = []string{"10.0.0.1:7400", "10.0.0.2:7400", "10.0.0.3:7400"}
				})[2]
				voter.stop()
				w.net.Isolate(voter.name)

				machine := &interfaces{Host: voter.host}
				machine.SetBridge(bridgeIP)
				machine.set(bridgeIP)
				onMachine(machine, 7400)(voter)
				gateway := w.add(4, asGateway, onMachine(machine, 7402))
				gateway.cfg.Cluster.Advertise = tt.gateway
				gateway.start()
				time.Sleep(300 * time.Millisecond) // the gateway's join rounds precede the voter's address checks
				voter.start()
				time.Sleep(5500 * time.Millisecond)
				if got := voter.running().advertisedAddr(); got != bridgeIP+":7400" {
					w.t.Fatalf("the voter advertises %s, want the bridge", got)
				}

				w.net.Heal()
				machine.set(bridgeIP, "169.254.0.3") // a node never chooses a link-local address
				time.Sleep(tt.routed)
				machine.set(bridgeIP, voter.ip)

				want := []string{"10.0.0.1:7400", "10.0.0.2:7400", "10.0.0.3:7400", "10.0.0.3:7402"}
				w.wantAliveAt(10*time.Second, want...)
				w.wantLord(time.Minute, voter)
				w.wantStableLord(10*time.Second, voter)
				w.wantNonvoters(time.Second, gateway, 1)
				w.wantAliveAt(time.Second, want...)
			})
		})
	}
}

// No other machine ever reaches the nodes of such a cluster, so they keep choosing their address.
func TestClusterOnOneMachineKeepsItsLordWhenAddressesAppear(t *testing.T) {
	addrs := func(ip string) []string { return []string{ip + ":7400", ip + ":7410", ip + ":7420"} }
	for name, first := range map[string]string{"the nodes stay": "10.0.0.1", "the nodes move": bridgeIP} {
		t.Run(name, func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				machine := &interfaces{Host: w.net.Host("machine", "10.0.0.1")}
				machine.SetBridge(bridgeIP)
				machine.set(first, "169.254.0.1")
				lord := w.startReady(3, func(b *simMachine) {
					b.cfg.Cluster.Join = addrs("10.0.0.1")
					onMachine(machine, 7400+10*len(w.all()))(b)
				})[2]
				w.wantStableLord(5*time.Second, lord)
				w.wantAliveAt(time.Second, addrs(first)...)

				machine.set(bridgeIP, "10.0.0.1", "192.168.0.1")
				w.wantStableLord(15*time.Second, lord)
				w.wantAliveAt(time.Second, addrs("10.0.0.1")...)
			})
		})
	}
}
