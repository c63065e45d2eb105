// Package peercred identifies the process at the other end of a Unix socket (SO_PEERCRED in unix(7)), and restricts its user
// and what it may send.
package peercred

import (
	"net"
	"os"
	"strings"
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
// socket, so other users cannot connect at any time, whatever the umask. It includes [RefuseDescriptors].
func OwnerOnly(network, address string, raw syscall.RawConn) error {
	if err := RefuseDescriptors(network, address, raw); err != nil {
		return err
	}

	var chmodErr error
	if err := raw.Control(func(fd uintptr) { chmodErr = unix.Fchmod(int(fd), 0o600) }); err != nil {
		return err
	}
	return chmodErr
}

// RefuseDescriptors is a Control function for net.ListenConfig and net.Dialer. It keeps the peers of a Unix socket from passing
// file descriptors (SO_PASSRIGHTS in unix(7)). Connections inherit the setting from their listener.
//
// The node never receives descriptors, so the kernel would close them in the thread that reads. A peer can make that block
// forever, for example with a pipe whose lock it holds, and execve(2) would then wait for the thread.
func RefuseDescriptors(network, _ string, raw syscall.RawConn) error {
	if !strings.HasPrefix(network, "unix") {
		return nil
	}
	return raw.Control(func(fd uintptr) { RefuseDescriptorsOn(int(fd)) })
}

// RefuseDescriptorsOn is like [RefuseDescriptors] for an inherited descriptor of any kind.
func RefuseDescriptorsOn(fd int) {
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PASSRIGHTS, 0) // fails for other files, and before Linux 6.16
}

// FileListener is like [net.FileListener], and applies [RefuseDescriptors]. A service manager may have created the socket.
func FileListener(f *os.File) (net.Listener, error) {
	if raw, err := f.SyscallConn(); err == nil { // otherwise net.FileListener fails too
		_ = RefuseDescriptors("unix", "", raw)
	}
	return net.FileListener(f)
}
