// Package peercred identifies the process at the other end of a Unix socket (SO_PEERCRED in unix(7)), and restricts its user.
package peercred

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// Get returns the credentials that the peer of c had when it called connect or listen.
func Get(c *net.UnixConn) (unix.Ucred, error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return unix.Ucred{}, err
	}

	var cred *unix.Ucred
	var credErr error
	err = raw.Control(func(fd uintptr) {
		cred, credErr = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	})
	if err != nil {
		return unix.Ucred{}, err
	}
	if credErr != nil {
		return unix.Ucred{}, credErr
	}
	return *cred, nil
}

// OwnerOnly is a net.ListenConfig.Control that creates a Unix socket with at most mode 0600. bind(2) takes the file's mode from the
// socket, so other users cannot connect at any time, whatever the umask.
func OwnerOnly(_, _ string, raw syscall.RawConn) error {
	var chmodErr error
	if err := raw.Control(func(fd uintptr) { chmodErr = unix.Fchmod(int(fd), 0o600) }); err != nil {
		return err
	}
	return chmodErr
}
