package gateway

import (
	"context"
	"log/slog"
	"net"

	"golang.org/x/sys/unix"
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
