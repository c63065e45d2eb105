package main

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// A difference would be a permanent notice in the status.
func TestDevNodesHaveTheSameDaemon(t *testing.T) {
	d := &devCluster{memcached: "memcached", nodes: []*devNode{{}, {}, {}}}
	(&portReservation{base: firstBasePort}).assign(d.nodes)
	if first, last := d.daemonArgs(d.nodes[0]), d.daemonArgs(d.nodes[2]); !slices.Equal(first, last) {
		t.Errorf("daemon options %q and %q differ", first, last)
	}
}

// No node listens here, so only the locks keep the reservations apart.
func TestReservePortsAvoidsOtherReservations(t *testing.T) {
	seen := map[string]bool{}
	for range 2 {
		r, err := reservePorts(0)
		if err != nil {
			t.Fatal(err)
		}
		defer r.release()

		nodes := []*devNode{{}, {}, {}}
		r.assign(nodes)
		for _, n := range nodes {
			seen[n.api], seen[n.http], seen[n.gossip], seen[n.cache] = true, true, true, true
		}

		last := r.base + devPortCount - 1
		if nodes[0].api != loopbackAddress(r.base) || nodes[2].cache != loopbackAddress(last) {
			t.Errorf("addresses from %s to %s, want ports %d to %d", nodes[0].api, nodes[2].cache, r.base, last)
		}
		checkPortInUse(t, last)
	}

	if len(seen) != 2*devPortCount {
		t.Errorf("%d distinct addresses, want %d: %v", len(seen), 2*devPortCount, seen)
	}
}

func TestReservePortsReportsPortOfAnotherProgram(t *testing.T) {
	tcpPort, udpPort := testenv.FreePort(t), testenv.FreePort(t)
	l, err := net.Listen("tcp", loopbackAddress(tcpPort))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	checkPortInUse(t, tcpPort)
	p, err := net.ListenPacket("udp", loopbackAddress(udpPort))
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	checkPortInUse(t, udpPort)
}

func checkPortInUse(t *testing.T, port int) {
	t.Helper()
	want := fmt.Sprintf("port %d is in use", port)
	if _, err := reservePorts(port); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("reservePorts(%d) = %v, want an error with %q", port, err, want)
	}
}
