package apiserver

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/peercred"
	"github.com/cohortd/cohort/internal/sys/safepath"
)

// AppGroup is the group whose members may use the app socket.
const AppGroup = "cohort-apps"

// MaxAppConns is the usual limit on the open connections of the app socket. Each waiter for a lock keeps one open.
const MaxAppConns = 4096

// appShutdownTimeout replaces shutdownTimeout for the app socket. No lease is renewed while a reload waits for this
// server, so its clients must not be able to delay it.
const appShutdownTimeout = 50 * time.Millisecond

// ListenApp creates the app socket with mode 0660, and its directory if necessary. It replaces a socket that refuses
// connections, and no other file. Neither it nor Close removes the directory, which containers may have mounted. Close
// also leaves the socket file, so that a duplicate of the descriptor stays reachable during an upgrade.
func ListenApp(path string) (l *net.UnixListener, err error) {
	dir := filepath.Dir(path)
	if err = safepath.Mkdir(dir, 0o755); err == nil {
		err = safepath.Chmod(dir, 0o755) // regardless of the umask
	}
	if err == nil || errors.Is(err, fs.ErrExist) {
		err = safepath.WithEntry(path, func(short string) (err error) {
			l, err = bindApp(short)
			return err
		})
	}

	if op := (*net.OpError)(nil); errors.As(err, &op) {
		err = op.Err // its address is the short path
	}

	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return nil, fmt.Errorf("app-socket: %s is in use by another process, or is not a socket", path)
	case err != nil:
		return nil, fmt.Errorf("app-socket: cannot listen on %s: %w; its directory must exist and be writable by the node's user", path, err)
	}
	return l, nil
}

// ResumeApp is like [ListenApp], but uses the socket of the previous binary, unless that is nil or its file has been
// removed. It closes inherited.
func ResumeApp(path string, inherited *os.File) (*net.UnixListener, error) {
	if inherited != nil {
		defer inherited.Close()
		if _, err := os.Lstat(path); err == nil {
			l, err := peercred.FileListener(inherited)
			if err != nil {
				return nil, fmt.Errorf("app-socket: resume %s: %w", path, err)
			}
			return l.(*net.UnixListener), nil // the handoff stores sockets by address
		}
	}
	return ListenApp(path)
}

func bindApp(path string) (*net.UnixListener, error) {
	if info, err := os.Lstat(path); err == nil && info.Mode().Type() == fs.ModeSocket {
		if c, err := safepath.Dial(context.Background(), "unix", path); err == nil {
			c.Close()
		} else if errors.Is(err, syscall.ECONNREFUSED) {
			os.Remove(path) // if this fails, so does bind
		}
	}

	config := net.ListenConfig{Control: peercred.OwnerOnly}
	l, err := config.Listen(context.Background(), "unix", path)
	if err != nil {
		return nil, err
	}

	l.(*net.UnixListener).SetUnlinkOnClose(false)
	if err := safepath.Chmod(path, 0o660); err != nil {
		l.Close()
		return nil, err
	}
	return l.(*net.UnixListener), nil
}

// SetGroup gives the socket at path to the named group. After an error, the socket keeps the group that it has.
func SetGroup(path, name string) error {
	g, err := user.LookupGroup(name)
	if err != nil {
		return fmt.Errorf("the group %s does not exist; create it with `groupadd --system %[1]s`, add the node's user to it, "+
			"and restart the node", name)
	}
	gid, _ := strconv.Atoi(g.Gid) // always numeric on Linux
	if err := safepath.WithEntry(path, func(pinned string) error { return os.Lchown(pinned, -1, gid) }); err != nil {
		return fmt.Errorf("%w; add the node's user to the group %s, and restart the node", err, name)
	}
	return nil
}

// AppHandler is like [Handler], but every client has [host.ScopeApp]. A token changes nothing.
func AppHandler(routes []host.Route) http.Handler {
	return newHandler(routes, func(*http.Request, host.Route) host.Scope { return host.ScopeApp })
}

// ServeApp is like [Serve] for the app socket. It serves [AppHandler] on at most maxConns connections. At that limit it
// closes the connection with the oldest request, even if that is still running. Slow requests and waiters for a lock
// therefore cannot keep out the renewal of a lock, which needs its connection for milliseconds.
func ServeApp(ctx context.Context, l net.Listener, routes []host.Route, maxConns int, log *slog.Logger) error {
	return runServer(ctx, l, AppHandler(routes), maxConns, nil, appShutdownTimeout, log)
}
