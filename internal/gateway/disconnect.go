package gateway

import (
	"io"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// WatchDisconnect implements [router.Request.BeginWait]. net/http watches an HTTP/1 connection only after the request
// body has been read, so this waits for the end of the connection without reading from it.
func (w *responseWriter) WatchDisconnect() (stop func()) {
	c := w.conn
	socket, ok := c.socket.(syscall.Conn)
	if !ok || !c.body.Unread() {
		return func() {}
	}

	c.socket.SetReadDeadline(time.Time{})
	var watcher sync.WaitGroup
	watcher.Go(func() {
		if raw, err := socket.SyscallConn(); err != nil || raw.Read(peerClosed) != nil {
			return
		}
		c.noReuse.Store(true)        // the next read of the connection returns EOF
		io.Copy(io.Discard, &c.body) // net/http then cancels the request
		c.body.Close()
	})

	return func() {
		c.socket.SetReadDeadline(time.Unix(1, 0))
		watcher.Wait()
		c.SetReadDeadline(time.Now().Add(c.timeout)) // if this is applied lazily, clientConn.read replaces the expired one
	}
}

// peerClosed reports whether the peer has closed or reset a socket, which may still have unread data.
func peerClosed(fd uintptr) bool {
	for {
		if n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}, 0); err != unix.EINTR {
			return n > 0
		}
	}
}
