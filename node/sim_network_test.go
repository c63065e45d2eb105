// Simulation harness: network interfaces, and the keys of the cluster's traffic.

package node

import (
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/testenv/memnet"
)

const bridgeIP = "172.17.0.1"

// interfaces is the network of a machine whose addresses change. Its cluster port listens on all of them.
type interfaces struct {
	*memnet.Host
	mu  sync.Mutex
	own []netip.Addr
}

func (i *interfaces) set(ips ...string) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.own = nil
	for _, ip := range ips {
		i.own = append(i.own, netip.MustParseAddr(ip))
	}
}

func (i *interfaces) attach(h *memnet.Host) cluster.Network {
	i.Host = h
	return i
}

func (i *interfaces) Addresses() ([]netip.Addr, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	return slices.Clone(i.own), nil
}

func (i *interfaces) Listen(addr string) (net.Listener, error) {
	l, err := i.Host.Listen(addr)
	return wildcardListener{l}, err
}

func (i *interfaces) ListenPacket(string) (net.PacketConn, error) {
	return i.Host.ListenPacket(":7400")
}

type wildcardListener struct{ net.Listener }

func (wildcardListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4zero, Port: 7400} }

const nextTestSecret = "another secret of the tests, long enough"

// rotationKeys returns the keys for the three rounds of a rotation from testSecret to nextTestSecret.
var rotationKeys = sync.OnceValue(func() (rounds []*cluster.Keys) {
	known := testKeys().Roots()
	for _, secrets := range [][2]string{{testSecret, nextTestSecret}, {nextTestSecret, testSecret}, {nextTestSecret, ""}} {
		k, err := cluster.DeriveKeys(known, secrets[0], secrets[1], "test")
		if err != nil {
			panic(err)
		}
		rounds, known = append(rounds, k), append(known, k.Roots()...)
	}
	return rounds
})
