package gateway

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// deliveryPollInterval is the time between two checks of a connection that is closed before its responses are delivered.
	deliveryPollInterval = 20 * time.Millisecond
	// maxDeliveryStall is how long a delivery may make no progress and still delay a shutdown. It allows for three lost
	// retransmissions. Without it, each phone that has lost its signal would cost the whole grace period.
	maxDeliveryStall = 3 * time.Second
)

// isDelivering reports whether c is an HTTP/2 connection with a response whose handler has returned, but which the client
// has not received completely. handlers is the number of its handlers that are still running.
//
// Closing such a connection truncates the response. An HTTP/2 client sends WINDOW_UPDATE frames while it downloads. The
// kernel responds to data for a closed socket with a TCP reset, and discards what it has yet to send. An HTTP/1 client sends
// nothing during a download, so the kernel completes its response.
func (c *clientConn) isDelivering(handlers int) bool {
	m := c.meter.http2.Load()
	if m == nil {
		return false
	}

	unwritten, end := m.responses()
	waiting, stalled := awaitsAck(c.socket, end)
	return unwritten > handlers || (waiting && stalled < maxDeliveryStall)
}

// awaitDelivery delays Close during a shutdown, until the client has received the responses that were written, or the
// shutdown has stopped waiting. net/http closes an HTTP/2 connection 1 s after its last stream, however slow the link is.
func (c *clientConn) awaitDelivery() {
	m := c.meter.http2.Load()
	if m == nil || !c.shuttingDown.Load() {
		return
	}

	_, end := m.responses()
	waited := false
	for {
		if waiting, _ := awaitsAck(c.socket, end); !waiting {
			break
		}
		if c.drained.Load() {
			return
		}
		time.Sleep(deliveryPollInterval)
		waited = true
	}

	if waited {
		c.noReuse.Store(true) // makes Close linger, because the frames that arrived meanwhile are unread
	}
}

// awaitsAck reports whether socket is a live TCP connection whose peer has yet to acknowledge some of the first n bytes.
// Later bytes, such as a GOAWAY frame for a client that has vanished, do not count. stalled is how long the peer has sent no
// acknowledgment, or has kept its window closed.
func awaitsAck(socket net.Conn, n int64) (waiting bool, stalled time.Duration) {
	tcp, ok := socket.(*net.TCPConn)
	if !ok {
		return false, 0 // a Unix socket writes directly to the queue of its peer
	}

	raw, err := tcp.SyscallConn()
	if err != nil {
		return false, 0
	}

	_ = raw.Control(func(fd uintptr) { // a closed socket waits for nothing
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		if err != nil || info.State == unix.BPF_TCP_CLOSE {
			return
		}

		queued := info.Unacked > 0 || info.Notsent_bytes > 0
		waiting = queued && int64(info.Bytes_acked) < n

		milliseconds := info.Last_ack_recv
		if info.Unacked == 0 { // the peer also acknowledges the probes of a closed window
			milliseconds = info.Last_data_sent
		}
		stalled = time.Duration(milliseconds) * time.Millisecond
	})
	return waiting, stalled
}
