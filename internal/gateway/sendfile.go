package gateway

import (
	"cmp"
	"errors"
	"io"
	"syscall"

	"github.com/cohortd/cohort/internal/sys/fsgate"
)

// sendFile sends up to size bytes of file. Unlike the sendfile of package net, it holds a place in the file's gate only
// during each system call, and not while the socket is full.
func (c *clientConn) sendFile(file *fsgate.Reader, size int64) (sent int64, err error) {
	socket, ok := c.socket.(syscall.Conn)
	if !ok {
		return io.Copy(c.Conn, io.LimitReader(file, size))
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0, err
	}

	var sendErr error
	c.sendingFile.Lock()
	err = raw.Write(func(fd uintptr) (done bool) {
		for sent < size {
			n, err := file.Sendfile(fd, int(size-sent), c.extendWriteDeadline)
			sent += int64(n)
			switch {
			case errors.Is(err, syscall.EAGAIN):
				return false
			case errors.Is(err, syscall.EINTR):
			case err != nil || n == 0:
				sendErr = err
				return true
			}
		}
		return true
	})
	c.sendingFile.Unlock()

	if errors.Is(sendErr, syscall.EINVAL) || errors.Is(sendErr, errors.ErrUnsupported) { // this file system has no sendfile
		n, err := io.Copy(c.Conn, io.LimitReader(file, size-sent))
		return sent + n, err
	}
	return sent, cmp.Or(sendErr, err)
}

// closeWithoutWaiting closes conn, which is c.socket or c.Conn. Closing a socket waits for its system calls, and sendfile
// may be waiting for a file system. That must not block the accept loop or the overload manager.
//
// It resets a connection whose response would otherwise appear complete; see [truncationGuard].
func (c *clientConn) closeWithoutWaiting(conn io.Closer) error {
	if c.guard.isTruncated() {
		resetOnClose(c.socket)
		conn = c.socket // closing TLS would send close_notify, which also ends a body
	}

	if !c.sendingFile.TryRLock() {
		go conn.Close()
		return nil
	}
	defer c.sendingFile.RUnlock()
	return conn.Close()
}

// socketCloser closes the socket of a connection, below TLS.
type socketCloser struct{ conn *clientConn }

func (s socketCloser) Close() error { return s.conn.closeWithoutWaiting(s.conn.socket) }
