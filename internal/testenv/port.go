package testenv

import (
	"fmt"
	"math/rand/v2"
	"net"
	"syscall"
	"testing"
)

// FreePort reserves a port that is free for TCP and UDP on all addresses, for a server that the test is about to start.
// The port is below the default ephemeral range (net.ipv4.ip_local_port_range). Until the test finishes, no other
// caller of FreePort in any process receives it.
func FreePort(t testing.TB) int {
	t.Helper()
	syscall.ForkLock.RLock() // a concurrently forked child would hold the probe sockets open until it calls exec
	defer syscall.ForkLock.RUnlock()
	for range 10_000 {
		port := 12_000 + rand.IntN(20_000)
		// An abstract Unix socket serves as a cross-process lock that the kernel releases on exit.
		claim, err := net.Listen("unix", fmt.Sprintf("@cohort-test-port-%d", port))
		if err != nil {
			continue
		}
		if isFree(port) {
			t.Cleanup(func() { claim.Close() })
			return port
		}
		claim.Close()
	}

	t.Fatal("no port is free")
	return 0
}

func isFree(port int) bool {
	addr := fmt.Sprintf(":%d", port)
	tcp, err := net.Listen("tcp", addr)
	if err != nil {
		return false
	}
	defer tcp.Close()
	udp, err := net.ListenPacket("udp", addr)
	if err != nil {
		return false
	}
	udp.Close()
	return true
}

// FreeAddr returns an address on 127.0.0.1 with a port from [FreePort].
func FreeAddr(t testing.TB) string {
	t.Helper()
	return fmt.Sprintf("127.0.0.1:%d", FreePort(t))
}
