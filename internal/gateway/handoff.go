package gateway

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"syscall"

	"github.com/cohortd/cohort/internal/sys/peercred"
	"github.com/cohortd/cohort/internal/sys/safepath"
)

// KeepSockets makes Run leave the listening sockets bound when it returns, for an in-place upgrade. New clients then
// wait in the accept queue for the binary that receives [Gateway.Sockets].
func (g *Gateway) KeepSockets() { g.keepSockets.Store(true) }

// Sockets returns the listening sockets by address. Call it after Run has returned following KeepSockets. The caller
// owns the files.
func (g *Gateway) Sockets() map[string]*os.File { return g.sockets }

// AdoptSockets makes Run use already bound sockets, such as those of the previous binary, for the matching addresses of
// the Config. Run closes the others. Call AdoptSockets before Run.
func (g *Gateway) AdoptSockets(sockets map[string]*os.File) { g.sockets = sockets }

// Bind binds the addresses of cfg that are not already in bound, and returns all sockets for [Gateway.AdoptSockets].
func Bind(ctx context.Context, cfg Config, bound map[string]*os.File, log *slog.Logger) (map[string]*os.File, error) {
	g := New(cfg, nil, log)
	g.AdoptSockets(bound)
	listeners, err := g.listen(ctx)
	if err != nil {
		return nil, err
	}
	err = g.dupListeners(listeners)
	closeAll(listeners)
	return g.sockets, err
}

// TryBind checks that the addresses of cfg can be bound, by binding and closing them. The listeners in kept are already
// bound; for those it checks that the configured socket mode and owner can be applied.
func TryBind(ctx context.Context, cfg Config, kept []ListenerConfig) error {
	listeners, err := New(cfg, nil, slog.New(slog.DiscardHandler)).listen(ctx)
	closeAll(listeners) // cannot fail
	for _, l := range kept {
		if l.isPath() {
			err = errors.Join(err, cfg.tryPermissions(l))
		}
	}
	return err
}

// SocketFileMissing reports whether the address is a Unix socket path that does not exist.
func (l ListenerConfig) SocketFileMissing() bool {
	_, err := os.Lstat(l.Addr)
	return l.isPath() && errors.Is(err, os.ErrNotExist)
}

func (c Config) tryPermissions(l ListenerConfig) error {
	before, err := os.Stat(l.Addr)
	if err == nil {
		was := before.Sys().(*syscall.Stat_t)
		err = c.applyPermissions(l.Addr)
		back := Config{SocketMode: before.Mode().Perm(), SocketOwner: &Owner{int(was.Uid), int(was.Gid)}}
		err = errors.Join(err, back.applyPermissions(l.Addr)) // restore the old mode and owner; a no-op if they did not change
	}
	if err != nil {
		return fmt.Errorf("%s: %w", l.Where, err)
	}
	return nil
}

// dupListeners stores duplicates of the listeners' file descriptors in g.sockets, so that the sockets stay bound when
// the listeners are closed.
func (g *Gateway) dupListeners(listeners []net.Listener) error {
	g.sockets = map[string]*os.File{}
	for i, l := range listeners {
		if u, ok := l.(*unixListener); ok {
			u.handedOff = true
		}
		f, err := l.(interface{ File() (*os.File, error) }).File() // both TCP and Unix listeners have this method
		if err != nil {
			return fmt.Errorf("gateway: duplicate listening socket %s: %w", g.cfg.Listen[i].Addr, err)
		}
		g.sockets[g.cfg.Listen[i].Addr] = f
	}
	return nil
}

// bind returns a listener for l, inherited or new, and applies the configured mode and owner to a Unix socket.
func (g *Gateway) bind(ctx context.Context, l ListenerConfig) (net.Listener, error) {
	listener, err := g.inheritOrOpen(ctx, l)
	if err != nil || !l.isPath() {
		return listener, err
	}
	if err := g.cfg.applyPermissions(l.Addr); err != nil {
		listener.Close()
		return nil, fmt.Errorf("%s: %w", l.Where, err)
	}
	return listener, nil
}

func (g *Gateway) inheritOrOpen(ctx context.Context, l ListenerConfig) (net.Listener, error) {
	f := g.sockets[l.Addr]
	if f == nil {
		return l.open(ctx, g.cfg)
	}

	delete(g.sockets, l.Addr)
	listener, err := peercred.FileListener(f)
	f.Close() // FileListener duplicated the descriptor
	if err != nil {
		return l.open(ctx, g.cfg)
	}

	if l.SocketFileMissing() {
		listener.Close() // clients cannot reach it: its file was removed, or the working directory changed
		return l.open(ctx, g.cfg)
	}
	if l.isPath() {
		return &unixListener{Listener: listener, path: l.Addr}, nil
	}
	return listener, nil
}

// closeUnusedSockets closes the inherited sockets that the Config does not list.
func (g *Gateway) closeUnusedSockets() {
	for addr, f := range g.sockets {
		f.Close()
		if (ListenerConfig{Addr: addr}).isPath() {
			safepath.Remove(addr) // remove the stale socket file
		}
	}
	g.sockets = nil
}
