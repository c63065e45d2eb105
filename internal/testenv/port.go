package testenv

import (
	"fmt"
	"math/rand/v2"
	"net"
	"syscall"
	"testing"
)

// Port is one that nobody uses with TCP or UDP on any address, for a server that a test is about to start. It lies below those
// that the kernel gives to clients (net.ipv4.ip_local_port_range), and is this test's until its end: no other test, of
// whatever process, gets it.
func Port(t testing.TB) int {
	t.Helper()
	syscall.ForkLock.RLock() // a program that is forked meanwhile would go on listening until it runs
	defer syscall.ForkLock.RUnlock()
	for range 10_000 {
		port := 12_000 + rand.IntN(20_000)
		// The name of a socket without a file, which is gone with its process.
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

// Addr is a Port of 127.0.0.1.
func Addr(t testing.TB) string {
	t.Helper()
	return fmt.Sprintf("127.0.0.1:%d", Port(t))
}
