package gateway

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/router"
)

// What is here is for those who watch a gateway and the servers behind it.

// CameIn is the number in Config.Listen of the address where a request came in, by its context; -1: it came in on none.
func (g *Gateway) CameIn(ctx context.Context) int {
	c, ok := ctx.Value(connKey{}).(*conn)
	if !ok {
		return -1
	}
	for i := range g.cfg.Listen {
		if c.listen == &g.cfg.Listen[i] {
			return i
		}
	}
	return -1
}

// Queue is how many connections wait on one address for the node to take them, and how many may.
type Queue struct{ Waiting, Most int }

// Queues are those of the addresses of the Config, as long as they are bound. Only TCP tells.
func (g *Gateway) Queues() []Queue {
	all := make([]Queue, len(g.cfg.Listen))
	listeners := g.bound.Load()
	if listeners == nil {
		return all
	}
	for i, l := range *listeners {
		if tcp, ok := l.(*net.TCPListener); ok {
			all[i] = queueOf(tcp)
		}
	}
	return all
}

func queueOf(l *net.TCPListener) (q Queue) {
	raw, err := l.SyscallConn()
	if err != nil {
		return q
	}
	_ = raw.Control(func(fd uintptr) { // one that is closed has no queue
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			q = Queue{int(info.Unacked), int(info.Sacked)} // of a socket that listens these are the two
		}
	})
	return q
}

// Received is, for each address of the Config, how many bytes of the bodies of requests were read.
func (g *Gateway) Received() []uint64 {
	all := make([]uint64, len(g.received))
	for i := range all {
		all[i] = g.received[i].Load()
	}
	return all
}

// Open binds an address that is not for clients of the gateway, as all others are: with the same messages, and the same
// rights for unix sockets.
func (c Config) Open(ctx context.Context, l Listen) (net.Listener, error) {
	return New(c, nil, slog.New(slog.DiscardHandler)).bind(ctx, l)
}

// Upstream is a server behind, as the ini names it.
type Upstream struct {
	Address          string
	Up               bool // it was not out of reach a moment ago
	Answered, Failed uint64
}

// upstream is Upstream while it is counted.
type upstream struct {
	answered, failed atomic.Uint64
	took             func(time.Duration) // nil: nobody wants to know
}

// Timed has every answer of the servers that the ini names timed, from the connection to its head: by gives, for an
// address, what is told. Nobody may be served yet.
func (o *Origins) Timed(by func(addr string) func(took time.Duration)) {
	for addr, u := range o.peers.known {
		u.took = by(addr)
	}
}

// answers takes note that the head of an answer is there.
func (p *peers) answers(addr string, began time.Time) {
	if u := p.known[addr]; u != nil && u.took != nil {
		u.took(time.Since(began))
	}
}

// know has the answers of a server counted. Nobody may be served yet: those whose names requests make up are not counted.
func (p *peers) know(addr string) {
	if p.known[addr] == nil {
		p.known[addr] = new(upstream)
	}
}

// tally counts what came of asking a server, unless the client is to blame.
func (p *peers) tally(r *router.Request, addr string, err error) error {
	u := p.known[addr]
	switch e, ok := errors.AsType[*router.Error](err); {
	case u == nil, errors.Is(err, errNoRoom):
	case err == nil:
		u.answered.Add(1)
	case ok && e.Status >= http.StatusInternalServerError && !errors.Is(r.Context().Err(), context.Canceled):
		u.failed.Add(1)
	}
	return err
}

// Upstreams are the servers that the ini names, by their addresses.
func (o *Origins) Upstreams() []Upstream {
	var all []Upstream
	for _, addr := range slices.Sorted(maps.Keys(o.peers.known)) {
		u := o.peers.known[addr]
		all = append(all, Upstream{addr, !o.peers.isDown(addr), u.answered.Load(), u.failed.Load()})
	}
	return all
}
