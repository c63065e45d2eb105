package gateway

import (
	"context"
	"log/slog"
	"net"
	"os"

	"golang.org/x/sys/unix"
)

// ListenerIndex returns the index in Config.Listen of the listener that accepted the request with the context ctx, or
// -1 if the request did not come through this gateway.
func (g *Gateway) ListenerIndex(ctx context.Context) int {
	c, ok := ctx.Value(connKey{}).(*clientConn)
	if !ok {
		return -1
	}
	for i := range g.cfg.Listen {
		if c.listener == &g.cfg.Listen[i] {
			return i
		}
	}
	return -1
}

// AcceptQueue is the current and max length of the kernel's accept queue for one listener.
type AcceptQueue struct{ Waiting, Max int }

// AcceptQueues returns the accept queue of each listener in Config order. The values are zero for Unix sockets and for
// listeners that are not bound.
func (g *Gateway) AcceptQueues() []AcceptQueue {
	all := make([]AcceptQueue, len(g.cfg.Listen))
	listeners := g.bound.Load()
	if listeners == nil {
		return all
	}
	for i, l := range *listeners {
		if tcp, ok := l.(*net.TCPListener); ok {
			all[i] = acceptQueueOf(tcp)
		}
	}
	return all
}

func acceptQueueOf(l *net.TCPListener) (q AcceptQueue) {
	raw, err := l.SyscallConn()
	if err != nil {
		return q
	}
	_ = raw.Control(func(fd uintptr) { // a closed listener has no queue
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			q = AcceptQueue{int(info.Unacked), int(info.Sacked)} // on a listening socket, these fields hold the queue length and the backlog
		}
	})
	return q
}

// BytesReceived returns the number of request body bytes read on each listener, in Config order.
func (g *Gateway) BytesReceived() []uint64 {
	all := make([]uint64, len(g.received))
	for i := range all {
		all[i] = g.received[i].Load()
	}
	return all
}

// OpenListener binds an address for another server of the node, such as the stats server. It uses the same error
// messages and Unix socket permissions as the gateway's own listeners, and likewise takes over the socket of the
// previous binary if inherited is not nil.
func (c Config) OpenListener(ctx context.Context, l ListenerConfig, inherited *os.File) (net.Listener, error) {
	g := New(c, nil, slog.New(slog.DiscardHandler))
	g.AdoptSockets(map[string]*os.File{l.Addr: inherited})
	return g.bind(ctx, l)
}
