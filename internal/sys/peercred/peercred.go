// Package peercred identifies the process at the other end of a Unix socket (SO_PEERCRED in unix(7)).
package peercred

import (
	"net"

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
