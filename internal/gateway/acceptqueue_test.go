package gateway

import (
	"errors"
	"net"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// dropCapabilities removes the effective capabilities of the calling goroutine's thread, which exits with the goroutine.
func dropCapabilities(t *testing.T) {
	t.Helper()
	runtime.LockOSThread()
	var none [2]unix.CapUserData
	must(t, unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0]))
}

// bindToLoopback binds a listener to the loopback interface. It skips the test if that needs a capability.
func bindToLoopback(t *testing.T, l net.Listener) {
	t.Helper()
	raw, err := l.(syscall.Conn).SyscallConn()
	must(t, err)

	var bindErr error
	must(t, raw.Control(func(fd uintptr) { bindErr = unix.BindToDevice(int(fd), "lo") }))
	if errors.Is(bindErr, unix.EPERM) {
		t.Skip("this kernel requires CAP_NET_RAW to bind a socket to an interface")
	}
	must(t, bindErr)
}

// emptyQueueOf calls emptyAcceptQueues without capabilities, while one connection is queued that is accepted late. It checks
// that the call waits for that connection, and that the connection works.
func emptyQueueOf(t *testing.T, l net.Listener) {
	t.Helper()
	queued, err := net.Dial(l.Addr().Network(), l.Addr().String())
	must(t, err)
	defer queued.Close()

	accepted := make(chan net.Conn, 1)
	time.AfterFunc(20*time.Millisecond, func() {
		c, _ := l.Accept()
		accepted <- c
	})

	dropCapabilities(t)
	start := time.Now()
	New(loopbackConfig(), nil, discardLog).emptyAcceptQueues([]net.Listener{l})
	if time.Since(start) < acceptQueueTimeout && hasQueuedConnection(l.(syscall.Conn)) {
		t.Error("the wait has ended while a connection is queued")
	}

	server := <-accepted
	defer server.Close()
	server.SetDeadline(time.Now().Add(10 * time.Second))
	queued.Write([]byte("x"))
	_, err = server.Read(make([]byte, 1))
	must(t, err)
}

func openListener(t *testing.T, addr string) net.Listener {
	t.Helper()
	l, err := ListenerConfig{Addr: addr}.open(t.Context(), Config{})
	must(t, err)
	t.Cleanup(func() { l.Close() })
	return l
}

func TestEmptiedAcceptQueueKeepsItsConnectionsAndGetsNoMore(t *testing.T) {
	l := openListener(t, "127.0.0.1:0")
	emptyQueueOf(t, l)

	t.Run("new connection", func(t *testing.T) {
		dropCapabilities(t)
		if err := refuseConnections(openListener(t, "127.0.0.1:0").(*net.TCPListener)); errors.Is(err, unix.EPERM) {
			t.Skip("this kernel requires CAP_NET_RAW to bind a socket to an interface")
		}

		c, err := net.Dial("tcp", l.Addr().String())
		if err == nil {
			c.Close()
		}
		if !errors.Is(err, unix.ECONNREFUSED) {
			t.Errorf("Dial = %v, want a refusal", err)
		}
	})
}

func TestAcceptQueueIsEmptiedAlthoughListenerCannotRefuse(t *testing.T) {
	t.Run("TCP", func(t *testing.T) {
		l := openListener(t, "127.0.0.1:0")
		bindToLoopback(t, l) // changing the interface needs a capability on every kernel
		emptyQueueOf(t, l)
	})

	t.Run("Unix", func(t *testing.T) {
		emptyQueueOf(t, openListener(t, filepath.Join(t.TempDir(), "s")))
	})
}
