// Package memcached serves a replicated cache over the memcached text protocol, so that existing client libraries can
// count across the cluster.
//
// Every command that changes an item is one raft operation, and get is linearizable. The commands of a connection run
// in order. The protocol has no authentication, so a [Server] accepts only local peers and those in [Config.Allow].
package memcached

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/sys/connlimit"
)

// MaxConns is the default limit on the connections of one listener. It is also memcached's default.
const MaxConns = 1024

const (
	maxLineBytes  = 64 << 10               // of a command line, which limits the keys of one get
	maxKeyBytes   = 250                    // set by the protocol
	commitTimeout = 5 * time.Second        // how long a command waits for a quorum; longer than a leader election
	ioTimeout     = 30 * time.Second       // to receive a command once it has begun, and for each write
	stopGrace     = time.Second            // time that running commands get to finish at shutdown
	acceptBackoff = 100 * time.Millisecond // pause after a failed accept
	warnInterval  = 10 * time.Second       // minimum time between two warnings
)

// Config describes one memcached listener.
type Config struct {
	Addr  string         // host:port or the path of a Unix socket
	Where string         // file:line, for error messages
	Cache string         // name of the replicated cache
	Allow []netip.Prefix // networks that may connect, in addition to loopback

	MaxValue int // the cache's blocksize; larger values are discarded without being buffered
	MaxConns int // default MaxConns
}

// Allows reports whether clients may connect from addr.
func (c Config) Allows(addr netip.Addr) bool {
	return addr.IsLoopback() || slices.ContainsFunc(c.Allow, func(n netip.Prefix) bool { return n.Contains(addr) })
}

// Store executes the encoded operations of package cache.
type Store interface {
	Do(ctx context.Context, op []byte) (op.Result, error)
	Read(ctx context.Context, op []byte, linearizable bool) (op.Result, error)
}

// Server serves the memcached text protocol on one listener.
type Server struct {
	cfg   Config
	store Store
	log   *slog.Logger

	budget   *connlimit.Budget
	lastWarn atomic.Int64 // time of the last warning, in Unix nanoseconds
}

// New returns a Server for the cache cfg.Cache in store.
func New(cfg Config, store Store, log *slog.Logger) *Server {
	log = log.With("component", "memcached", "addr", cfg.Addr)
	return &Server{cfg: cfg, store: store, log: log, budget: connlimit.NewBudget(cmp.Or(cfg.MaxConns, MaxConns), log)}
}

// Serve accepts connections until ctx is done. It closes l, and returns once all connections are closed.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	// Running commands outlive ctx by stopGrace, so that a client gets the result of an operation that is committed.
	commands, abort := context.WithCancel(context.WithoutCancel(ctx))
	stopping, stop := context.WithCancel(ctx)
	var conns sync.WaitGroup
	defer func() {
		stop()
		l.Close()
		grace := time.AfterFunc(stopGrace, abort)
		conns.Wait()
		grace.Stop()
		abort()
	}()
	defer context.AfterFunc(ctx, func() { l.Close() })()
	for {
		c, err := l.Accept()
		switch {
		case err != nil && ctx.Err() != nil:
			return nil
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("accept on %s: %w", s.cfg.Addr, err)
		case err != nil: // usually out of file descriptors
			s.warn("failed to accept memcached connection", "err", err)
			time.Sleep(acceptBackoff)
		case !s.allows(c.RemoteAddr()):
			s.warn("memcached connection refused: peer is not in allow=", "peer", c.RemoteAddr().String())
			c.Close()
		default:
			slot := s.budget.Admit(c, 1)
			if slot == nil {
				c.SetWriteDeadline(time.Now().Add(acceptBackoff))
				io.WriteString(c, "ERROR Too many open connections\r\n")
				c.Close()
				continue
			}
			conns.Go(func() {
				defer c.Close()
				defer slot.Release()
				defer context.AfterFunc(commands, func() { c.Close() })()
				s.serveConn(commands, stopping, c, slot)
			})
		}
	}
}

func (s *Server) allows(peer net.Addr) bool {
	switch peer := peer.(type) {
	case *net.UnixAddr:
		return true
	case *net.TCPAddr:
		return s.cfg.Allows(peer.AddrPort().Addr().WithZone("").Unmap())
	}
	return false
}

// warn logs at most one warning per warnInterval, because clients can trigger them at any rate.
func (s *Server) warn(msg string, args ...any) {
	now, last := time.Now().UnixNano(), s.lastWarn.Load()
	if now-last >= int64(warnInterval) && s.lastWarn.CompareAndSwap(last, now) {
		s.log.Warn(msg, args...)
	}
}

// serveConn runs the commands of one connection with the context ctx, until the connection ends or stopping is done.
// Idle connections have no timeout, because client libraries pool them and report a closed one as an error.
func (s *Server) serveConn(ctx, stopping context.Context, c net.Conn, slot *connlimit.Slot) {
	session := &session{Server: s, in: bufio.NewReader(c), out: bufio.NewWriter(deadlineWriter{c})}
	defer session.out.Flush()
	defer context.AfterFunc(stopping, func() { c.SetReadDeadline(time.Now()) })()
	for {
		c.SetReadDeadline(time.Time{})
		if stopping.Err() != nil { // checked after the deadline is cleared, so that the wake-up is not lost
			return
		}
		if _, err := session.in.Peek(1); err != nil || !slot.SetBusy() {
			return
		}
		c.SetReadDeadline(time.Now().Add(ioTimeout))
		if !session.next(ctx) || session.out.Flush() != nil {
			return
		}
		slot.SetIdle()
	}
}

// deadlineWriter fails a write to a client that has stopped reading.
type deadlineWriter struct{ net.Conn }

func (w deadlineWriter) Write(p []byte) (int, error) {
	w.SetWriteDeadline(time.Now().Add(ioTimeout))
	return w.Conn.Write(p)
}
