package gateway

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"syscall"
)

// Keep makes the end of Run leave its addresses bound: who connects from then on waits for the program that is given
// the Sockets. Requests that run are finished as ever.
func (g *Gateway) Keep() { g.kept.Store(true) }

// Sockets are what the addresses of the Config are bound to, once Run has ended after Keep. Whoever asks owns them.
func (g *Gateway) Sockets() map[string]*os.File { return g.sockets }

// Adopt has Run use the sockets of an earlier program where the Config has their addresses; others are closed. Call it
// before Run.
func (g *Gateway) Adopt(sockets map[string]*os.File) { g.sockets = sockets }

// Bind binds the addresses of a Config for a Gateway that is to Adopt them, but for those that are bound already.
func Bind(ctx context.Context, cfg Config, bound map[string]*os.File, log *slog.Logger) (map[string]*os.File, error) {
	g := New(cfg, nil, log)
	g.Adopt(bound)
	listeners, err := g.listen(ctx)
	if err != nil {
		return nil, err
	}
	err = g.keep(listeners)
	closeAll(listeners)
	return g.sockets, err
}

// Try binds the addresses of a Config and lets go of them, to see whether that is possible. kept are bound already, and tried to give
// the mode and the owner that the Config says.
func Try(ctx context.Context, cfg Config, kept []Listen) error {
	listeners, err := New(cfg, nil, slog.New(slog.DiscardHandler)).listen(ctx)
	closeAll(listeners) //nolint:errcheck // never fails
	for _, l := range kept {
		if l.isPath() {
			err = errors.Join(err, cfg.tryPermit(l))
		}
	}
	return err
}

// IsGone says whether the address is a path where nothing is any more.
func (l Listen) IsGone() bool {
	_, err := os.Lstat(l.Addr)
	return l.isPath() && errors.Is(err, os.ErrNotExist)
}

func (c Config) tryPermit(l Listen) error {
	before, err := os.Stat(l.Addr)
	if err == nil {
		was := before.Sys().(*syscall.Stat_t)
		err = c.permit(l.Addr)
		back := Config{SocketMode: before.Mode().Perm(), SocketOwner: &Owner{int(was.Uid), int(was.Gid)}}
		err = errors.Join(err, back.permit(l.Addr)) // which does nothing where nothing has changed
	}
	if err != nil {
		return fmt.Errorf("%s: %w", l.Where, err)
	}
	return nil
}

// keep makes copies of the listeners, which are about to be closed.
func (g *Gateway) keep(listeners []net.Listener) error {
	g.sockets = map[string]*os.File{}
	for i, l := range listeners {
		if u, ok := l.(*unixListener); ok {
			u.kept = true
			l = u.Listener
		}
		f, err := l.(interface{ File() (*os.File, error) }).File() // TCP and unix listeners have it
		if err != nil {
			return fmt.Errorf("gateway: keep %s: %w", g.cfg.Listen[i].Addr, err)
		}
		g.sockets[g.cfg.Listen[i].Addr] = f
	}
	return nil
}

// bind takes the socket of an earlier program for an address, or binds it, and lets those in who may connect.
func (g *Gateway) bind(ctx context.Context, l Listen) (net.Listener, error) {
	listener, err := g.take(ctx, l)
	if err != nil || !l.isPath() {
		return listener, err
	}
	if err := g.cfg.permit(l.Addr); err != nil {
		listener.Close()
		return nil, fmt.Errorf("%s: %w", l.Where, err)
	}
	return listener, nil
}

func (g *Gateway) take(ctx context.Context, l Listen) (net.Listener, error) {
	f := g.sockets[l.Addr]
	if f == nil {
		return l.open(ctx, g.cfg)
	}
	delete(g.sockets, l.Addr)
	listener, err := net.FileListener(f)
	f.Close() // FileListener has its own copy
	if err != nil {
		return l.open(ctx, g.cfg)
	}
	if l.IsGone() {
		listener.Close() // its file was removed, or chdir leads elsewhere now: nobody finds it any more
		return l.open(ctx, g.cfg)
	}
	if l.isPath() {
		return &unixListener{Listener: listener, path: l.Addr}, nil
	}
	return listener, nil
}

// dropUnused closes what this Config has no use for.
func (g *Gateway) dropUnused() {
	for addr, f := range g.sockets {
		f.Close()
		if (Listen{Addr: addr}).isPath() {
			os.Remove(addr) // nobody answers there any more
		}
	}
	g.sockets = nil
}
