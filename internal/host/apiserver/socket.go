package apiserver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/sys/peercred"
)

// Listen creates the admin socket in dir. The caller must have exclusive use of dir, because an existing socket is
// assumed to be stale and is replaced. Closing the listener removes the socket.
//
// The socket has mode 0600. Because not every system enforces socket permissions, the listener also checks SO_PEERCRED
// and accepts only this process's user and root.
func Listen(dir string) (net.Listener, error) {
	var l net.Listener
	err := withShortSocketPath(dir, api.SocketName, func(shortPath string) error {
		if err := os.Remove(filepath.Join(dir, api.SocketName)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}

		config := net.ListenConfig{Control: peercred.OwnerOnly}
		bound, err := config.Listen(context.Background(), "unix", shortPath)
		if err != nil {
			return err
		}

		ul := bound.(*net.UnixListener)
		ul.SetUnlinkOnClose(false) // shortPath is invalid by the time the listener closes
		l = &peerCredListener{UnixListener: ul, path: filepath.Join(dir, api.SocketName)}
		return os.Chmod(shortPath, 0o600)
	})
	if err != nil {
		return nil, fmt.Errorf("open admin socket in %s: %w", dir, err)
	}
	return l, nil
}

// ExportListener returns a duplicate of the listener's file descriptor, for the new binary to inherit in an in-place
// upgrade. Closing l then no longer removes the socket, so clients that connect during the upgrade wait instead of
// being refused. It panics unless l came from [Listen] or [ResumeListener].
func ExportListener(l net.Listener) (*os.File, error) {
	listener := l.(*peerCredListener)
	f, err := listener.File()
	if err != nil {
		return nil, fmt.Errorf("export admin socket: %w", err)
	}
	listener.exported.Store(true)
	return f, nil
}

// ResumeListener is like [Listen], but uses a socket that the previous binary exported with [ExportListener]. It
// duplicates the descriptor and always closes socket.
func ResumeListener(dir string, socket *os.File) (net.Listener, error) {
	defer socket.Close()
	l, err := peercred.FileListener(socket)
	if err != nil {
		return nil, fmt.Errorf("resume admin socket in %s: %w", dir, err)
	}
	ul, ok := l.(*net.UnixListener)
	if !ok {
		l.Close()
		return nil, fmt.Errorf("resume admin socket in %s: inherited descriptor is not a unix socket", dir)
	}
	return &peerCredListener{UnixListener: ul, path: filepath.Join(dir, api.SocketName)}, nil
}

// withShortSocketPath calls f with a path to the socket name in dir that fits the 108 bytes of sockaddr_un, however long
// dir is. The path goes through /proc/self/fd and is valid only during the call.
func withShortSocketPath(dir, name string, f func(shortPath string) error) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer d.Close()
	return f(fmt.Sprintf("/proc/self/fd/%d/%s", d.Fd(), name))
}

// peerCredListener is a unix listener that accepts connections only from this process's user and from root.
type peerCredListener struct {
	*net.UnixListener
	path     string
	exported atomic.Bool // Close leaves the socket file in place
}

func (l *peerCredListener) Accept() (net.Conn, error) {
	for {
		c, err := l.AcceptUnix()
		if err != nil {
			return nil, err
		}
		peer, err := peercred.Get(c)
		if err == nil && isAuthorizedUID(peer.Uid, os.Geteuid()) {
			return c, nil
		}
		c.Close()
	}
}

// isAuthorizedUID reports whether the user peer may use the API of a node that runs as the user own.
func isAuthorizedUID(peer uint32, own int) bool { return peer == 0 || int64(peer) == int64(own) }

func (l *peerCredListener) Close() error {
	if l.exported.Load() {
		return l.UnixListener.Close()
	}
	return errors.Join(l.UnixListener.Close(), os.Remove(l.path))
}
