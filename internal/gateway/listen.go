package gateway

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/gateway/proxy"
)

// isUnix tells paths from host:port, by uWSGI's rule: a colon makes it TCP.
func (l Listen) isUnix() bool { return !strings.Contains(l.Addr, ":") }

// isPath says that the address is a file, which is not so of unix sockets that begin with @.
func (l Listen) isPath() bool { return l.isUnix() && !strings.HasPrefix(l.Addr, "@") }

func (l Listen) check() error {
	if l.Addr == "" {
		return errors.New("the address is missing: write host:port, :port, or the path of a socket")
	}
	if l.isActivated() {
		return nil
	}
	if l.isUnix() {
		if !proxy.IsSocketPath(l.Addr) {
			if strings.ContainsFunc(l.Addr, func(c rune) bool { return c < '0' || c > '9' }) {
				return fmt.Errorf("%q has no port and is no path: write %s:PORT or ./%s", l.Addr, l.Addr, l.Addr)
			}
			return fmt.Errorf("%q is neither host:port nor a path: write :%s or ./%s", l.Addr, l.Addr, l.Addr)
		}
		return nil
	}
	_, port, err := net.SplitHostPort(l.Addr)
	if err != nil {
		return fmt.Errorf("%q is not host:port", l.Addr)
	}
	if n, err := strconv.Atoi(port); err != nil || n < 0 || n > 65535 {
		return fmt.Errorf("%q is not a port: it is a number up to 65535", port)
	}
	return nil
}

// isAt says whether who connects to addr reaches this address, as far as that can be told without asking a name server.
func (l Listen) isAt(addr string) bool {
	kind, address := proxy.SplitAddr(addr)
	if kind == "unix" || l.isUnix() {
		return kind == "unix" && l.isUnix() && filepath.Clean(address) == filepath.Clean(l.Addr)
	}
	host, port, _ := net.SplitHostPort(address)
	own, ownPort, _ := net.SplitHostPort(l.Addr)
	if port != ownPort {
		return false
	}
	if host == "localhost" {
		host = "127.0.0.1"
	}
	ip, ownIP := net.ParseIP(host), net.ParseIP(own)
	if own != "" && (ownIP == nil || !ownIP.IsUnspecified()) {
		return host == own || ip != nil && ip.Equal(ownIP)
	}
	local, _ := net.InterfaceAddrs() // of all that this address is on
	return host == "" || ip != nil && (ip.IsLoopback() || ip.IsUnspecified()) || slices.ContainsFunc(local, func(a net.Addr) bool {
		n, ok := a.(*net.IPNet)
		return ok && n.IP.Equal(ip)
	})
}

// open binds the address. Its error says where the address comes from and how to mend it.
func (l Listen) open(ctx context.Context, c Config) (net.Listener, error) {
	if err := l.check(); err != nil {
		return nil, fmt.Errorf("%s: %w", l.Where, err)
	}
	if l.isActivated() {
		return nil, fmt.Errorf("%s: nobody has handed over a socket for %s: a socket unit names it with FileDescriptorName=, and a new one takes a restart", l.Where, l.Addr)
	}
	var listener net.Listener
	var err error
	if l.isUnix() {
		listener, err = listenUnix(ctx, l.Addr)
	} else {
		how := net.ListenConfig{Control: c.control}
		listener, err = how.Listen(ctx, "tcp", l.Addr)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: cannot listen on %s: %w%s", l.Where, l.Addr, cause(err), l.remedy(err))
	}
	return listener, nil
}

// control sets what the options ask for before a socket is bound. Of sockets that share a port the kernel gives each its share
// of the connections (socket(7)); ip(7) and ipv6(7) have the other one.
func (c Config) control(network, _ string, raw syscall.RawConn) error {
	var errs []error
	err := raw.Control(func(fd uintptr) {
		if c.ReusePort {
			errs = append(errs, unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1))
		}
		switch {
		case !c.Freebind:
		case network == "tcp6":
			errs = append(errs, unix.SetsockoptInt(int(fd), unix.SOL_IPV6, unix.IPV6_FREEBIND, 1))
		default:
			errs = append(errs, unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1))
		}
	})
	return errors.Join(append(errs, err)...)
}

// cause leaves out that it was a listen on tcp, which the message says already.
func cause(err error) error {
	var op *net.OpError
	if errors.As(err, &op) {
		return op.Err
	}
	return err
}

func (l Listen) remedy(err error) string {
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return "; another program listens there: end it, or choose another address"
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return "; this machine does not have that address: use one that it has, or :PORT for all"
	case errors.Is(err, fs.ErrPermission) && !l.isUnix():
		return "; ports below 1024 need root or the capability net_bind_service"
	case errors.Is(err, fs.ErrNotExist):
		return "; make its directory first"
	}
	return ""
}

// listenUnix binds a socket in the file system, over one that a dead process left behind. Paths that do not
// fit into a socket address are bound through their directory.
func listenUnix(ctx context.Context, path string) (net.Listener, error) {
	if strings.HasPrefix(path, "@") {
		return new(net.ListenConfig).Listen(ctx, "unix", path)
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	short := path
	if len(path) > 107 {
		short = fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), filepath.Base(path))
	}
	if err := removeDead(ctx, short); err != nil {
		return nil, err
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "unix", short)
	if err != nil {
		return nil, err
	}
	listener.(*net.UnixListener).SetUnlinkOnClose(false) // short may be gone by then
	return &unixListener{Listener: listener, path: path}, nil
}

// removeDead takes away a socket that nobody answers on, and nothing else.
func removeDead(ctx context.Context, path string) error {
	info, err := os.Lstat(path)
	if err != nil || info.Mode().Type() != fs.ModeSocket {
		return nil // a file in the way is the bind's error to tell
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, "unix", path)
	switch {
	case err == nil:
		conn.Close()
		return syscall.EADDRINUSE
	case errors.Is(err, syscall.ECONNREFUSED):
		return os.Remove(path)
	}
	return err
}

// unixListener takes its socket away when it closes, unless another program goes on with it.
type unixListener struct {
	net.Listener
	path string
	kept bool
}

func (l *unixListener) Close() error {
	err := l.Listener.Close()
	if err == nil && !l.kept {
		os.Remove(l.path) // gone is gone, whoever did it
	}
	return err
}

// Addr is the path that was asked for.
func (l *unixListener) Addr() net.Addr { return &net.UnixAddr{Name: l.path, Net: "unix"} }
